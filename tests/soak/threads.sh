# Spreads the threads of xz and zstd, and compares their output with that on one machine.
source "$(dirname "$0")/common.sh"

xz=(xz -1 -T4 --block-size=256KiB -c input)
# The shell forks, and each of its children is spread too.
pipeline='xz -dc -T2 xz.expected | zstd -q -T2 -B1MiB -c'

if ((round == 0)); then
    head --bytes 4M "$scifs" > input
    "${xz[@]}" > xz.expected
    sh -c "$pipeline" > pipeline.expected
fi

# On a busy machine nothing gains, so without --distribute the threads would return to rank 0.
job spread ${#mounts[@]} --threads 2 --distribute always -- "${xz[@]}" | cmp xz.expected -
job spread 2 --threads 2 --distribute remote-threads -- sh -c "$pipeline" | cmp pipeline.expected -
