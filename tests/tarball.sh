#!/bin/sh
# Unpacks the tarball in the home directory, and uses it through a link. package.sh runs this without root.
#   tests/tarball.sh DIR
# DIR has the tarball, Primes.class, primes.c and counter.c.
set -eu
files=$1
cd
mkdir bin anywhere
tar --extract --file "$files"/scifs-*-linux-*.tar.gz --directory anywhere --strip-components=1
ln -s ../anywhere/bin/scifs bin
export PATH="$HOME/bin:$PATH" PKG_CONFIG_PATH="$HOME/anywhere/lib/pkgconfig"

# --hosts copies these to other machines, so they are stripped and need only the system's libraries.
readelf --sections --dynamic anywhere/bin/scifs anywhere/lib/*.so anywhere/lib/scifs/* > headers
test -z "$(grep -E 'SYMTAB |NEEDED' headers | grep -Ev '\[(lib(c|m|gcc_s)\.so|ld-linux)')"

scifs doctor --require libraries,java,nbd,pkg-config
cc "$files/counter.c" -o counter $(pkg-config --cflags scifs) anywhere/lib/libscifs.a

options=memory=128M,failure_timeout_ms=10000
cc -fopenmp "$files/primes.c" -o primes
scifs spread --nodes 2 -o $options --threads 1 -- ./primes 100000 > output
grep -x "9592 primes below 100000" output
scifs java --nodes 2 -o $options -cp "$files" Primes > output
grep -x "148933 primes, found by 2 JVMs" output
