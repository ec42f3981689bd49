# The tools that SciFS is compared with, for two-nodes.sh. Each function starts a tool's daemons as the user of
# the job, and exports what its client needs to find them. The daemons end with the hosts.

# The build must call the compiler as `distcc g++`.
start_distcc() {
    # The daemon searches the same PATH as the plain build, and so finds the same compiler.
    user_on 1 distccd --daemon --allow 10.77.0.1 --log-file "$job_dir/distccd.log"
    export DISTCC_HOSTS='localhost h1' DISTCC_DIR=$job_dir
    # distcc would otherwise replace g++ with x86_64-linux-gnu-g++, which can be another version.
    export DISTCC_NO_REWRITE_CROSS=1
    # A build that has quietly stayed on one host must not pass for distcc's result.
    export DISTCC_FALLBACK=0
}

# An ordinary user may run an sshd, which then admits only that user.
start_parallel() {
    local key=$job_dir/key
    user_on 0 ssh-keygen -q -t ed25519 -N '' -f "$key"
    echo "h1 $(<"$key.pub")" >"$job_dir/known_hosts"
    # The jobs share one connection, as they do with parallel's --controlmaster.
    cat >"$job_dir/ssh_config" <<END
Port 2222
IdentityFile $key
UserKnownHostsFile $job_dir/known_hosts
ControlPath $job_dir/ssh
BatchMode yes
END
    chmod a+r "$job_dir/known_hosts" "$job_dir/ssh_config"
    # Only an sshd that runs as root insists on this empty directory.
    [ "$uid" != 0 ] || mkdir -p /run/sshd
    # sshd detaches before it listens, but it writes its PID afterwards.
    user_on 1 mkfifo "$job_dir/sshd.pid"
    user_on 1 /usr/sbin/sshd -f /dev/null -p 2222 -h "$key" -E "$job_dir/sshd.log" \
        -o "AuthorizedKeysFile $key.pub" -o "PidFile $job_dir/sshd.pid" &&
        read -r -t 60 _ <>"$job_dir/sshd.pid" || refuse "sshd did not start: $(<"$job_dir/sshd.log")"
    user_on 0 ssh -F "$job_dir/ssh_config" -M -N -f h1
    export PARALLEL_SSH="ssh -F $job_dir/ssh_config"
}

# All of them start at once, so the program must wait for two workers.
start_dask() {
    local host
    export DASK_SCHEDULER_ADDRESS=tcp://10.77.0.1:8786
    user_on 0 /usr/bin/dask scheduler --host 10.77.0.1 --no-dashboard &
    for host in 0 1; do
        # A nanny only restarts a worker that has failed, and would cost the start of another Python.
        user_on $host /usr/bin/dask worker --nthreads 1 --no-nanny --no-dashboard --local-directory "$job_dir" &
    done
}
