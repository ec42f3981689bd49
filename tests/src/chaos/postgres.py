"""Supervises a PostgreSQL server and its clients. This file is appended to program.py.

The process is the first of its PID namespace, so everything that it has started ends with it.
"""

import contextlib
import glob
import random
import shutil
import subprocess
import threading
import time

NOBODY = {"user": 65534, "group": 65534, "extra_groups": [], "cwd": "/"}
ROWS_PER_KEY = 10
# With so few buffers, the workers write pages out between checkpoints, and read them back.
SETTINGS = ["shared_buffers=1MB", "min_wal_size=2MB", "max_wal_size=8MB", "max_connections=20",
            "dynamic_shared_memory_type=sysv", "listen_addresses=", "unix_socket_directories=@chaos"]
SCHEMA = """create extension amcheck;
    create table records(key int, pad char(100)); create index on records(key);
    create table accounts(id int primary key, balance int, pad char(200));
    insert into accounts select id, 0, '' from generate_series(1, 4000) id;
    create table history(delta int)"""
TRANSFER = r"""\set id random(1, 4000)
    \set delta random(1, 100)
    begin; update accounts set balance = balance + :delta where id = :id;
    insert into history values(:delta); end;"""


class Unavailable(Exception):
    """A client has got an error, which a fault excuses until the server has recovered."""


class Postgres:
    def __init__(self, directory):
        self.data = f"{directory}/postgres"
        # The records of the test are outside the mount.
        self.local = os.path.dirname(directory)
        self.log = open(f"{self.local}/postgres.log", "a")
        self.acknowledged = open(f"{self.local}/postgres.keys", "a", buffering=1)
        # Debian keeps the server out of PATH.
        server = max(glob.glob("/usr/lib/postgresql/*/bin/postgres"), default=shutil.which("postgres"))
        if not server:
            sys.exit("PostgreSQL is missing; run cargo xtask setup databases")
        os.environ.update(PATH=os.path.dirname(server) + ":/usr/bin:/bin", LC_ALL="C",
                          PGHOST="@chaos", PGUSER="nobody", PGDATABASE="postgres")

    def run(self, *command, **options):
        result = subprocess.run(command, capture_output=True, text=True, **NOBODY, **options)
        if result.returncode:
            raise Unavailable(result.stdout + result.stderr)
        return result.stdout

    def sql(self, statement):
        return self.run("psql", "-XqtAc", statement).split()

    def create(self):
        seed = f"{self.local}/postgres"
        os.mkdir(seed)
        os.chown(seed, NOBODY["user"], NOBODY["group"])
        self.run("initdb", "--data-checksums", "--no-sync", "--wal-segsize=1", seed)
        # The templates are two thirds of the files.
        statements = [SCHEMA.replace("\n", " "), "update pg_database set datistemplate = false",
                      "drop database template0", "drop database template1"]
        self.run("postgres", "--single", "-D", seed, "-c", "exit_on_error=on", "postgres",
                 input="\n".join(statements))
        subprocess.run(["cp", "-a", seed, self.data], check=True)
        shutil.rmtree(seed)

    def repeat(self, action, seconds_max, until):
        def loop():
            while not until.wait(random.uniform(0, seconds_max)):
                with contextlib.suppress(Unavailable):
                    action()

        threading.Thread(target=loop, daemon=True).start()

    def serve(self):
        # The file may be incomplete, or name a process of another namespace.
        with contextlib.suppress(OSError):
            os.unlink(f"{self.data}/postmaster.pid")
        print("starting in", self.data, file=self.log, flush=True)
        options = [f"--{setting}" for setting in SETTINGS]
        subprocess.run(["postgres", "-D", self.data, *options], stdin=subprocess.DEVNULL, stdout=self.log,
                       stderr=self.log, **NOBODY)

    def commit(self):
        """Commits from a new connection, whose worker has no descriptor that could be fenced."""
        key = random.getrandbits(31)
        self.sql(f"insert into records select {key}, '' from generate_series(1, {ROWS_PER_KEY})")
        print(key, file=self.acknowledged)

    def transfer(self):
        self.run("pgbench", "--no-vacuum", "--client=2", "--rate=30", "--time=4", "--file=-", input=TRANSFER)

    def start(self):
        """Starts the server and its load on a healthy cluster, where nothing may fail."""
        self.repeat(self.serve, 0.5, until=threading.Event())
        while subprocess.run(["pg_isready", "--quiet"]).returncode:
            time.sleep(0.1)
        self.check_commits()
        self.commit()
        self.is_checking = threading.Event()
        self.repeat(self.transfer, 0.2, until=self.is_checking)
        self.repeat(self.commit, 0.5, until=self.is_checking)
        self.repeat(lambda: self.sql("checkpoint"), 6, until=self.is_checking)
        transfers = self.sql("select count(*) from history")
        while self.sql("select count(*) from history") == transfers:
            time.sleep(0.1)

    def check_commits(self):
        with open(self.acknowledged.name) as keys:
            expected = set(keys.read().split())
        lost = expected - set(self.sql(f"select key from records group by key having count(*) >= {ROWS_PER_KEY}"))
        if lost:
            raise ValueError(f"{len(lost)} of {len(expected)} commits are lost: {sorted(lost)}")
        excess = self.sql("select sum(balance) - (select coalesce(sum(delta), 0) from history) from accounts")
        if excess != ["0"]:
            raise ValueError(f"the balances of pgbench differ from its history by {excess}")
        return len(expected)

    def check(self):
        """Returns the number of acknowledged commits, once the server has recovered and has them all."""
        self.is_checking.set()
        try:
            # A server that has lost writes may notice that only now.
            self.sql("checkpoint")
            self.commit()
            commits = self.check_commits()
            self.run("pg_amcheck", "--heapallindexed", "--schema=public")
            return commits
        except Unavailable as error:
            print("the check has failed:", error, file=self.log, flush=True)
            time.sleep(0.3)
            raise Busy from error

    def kill(self):
        os._exit(0)


ROLES["postgres"] = Postgres
