# Does everyday work on files, and checks the result of each step through another node.
source "$(dirname "$0")/common.sh"

export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
first=${mounts[0]}/soak/files
second=${mounts[1]}/soak/files
last=${mounts[-1]}/soak/files
lines=200

if ((round == 0)); then
    cp -r "$sources/heap/src" tree
    head --bytes=4M /dev/urandom > tree/large
    tar -cf tree.tar tree
fi

mkdir "$first"
tar -xf tree.tar -C "$first"
diff -r tree "$second/tree"

git -C "$second/tree" init --quiet --initial-branch=main
git -C "$second/tree" add .
git -C "$last/tree" -c user.name=soak -c user.email=soak@localhost -c maintenance.auto=false commit -qm soak
git -C "$first/tree" gc --quiet
git -C "$second/tree" fsck --strict
git clone --quiet "$last/tree" "$last/clone"

mv "$first/clone" "$first/renamed"
test ! -e "$last/clone"
diff -r --exclude=.git tree "$second/renamed"

# All nodes append to one file while tail follows it.
touch "$first/log"
exec {follower}< <(exec tail --lines=+1 --follow "$last/log")
tail=$!
writers=()
for node in "${!mounts[@]}"; do
    for line in $(seq $lines); do
        echo "$node $line" >> "${mounts[node]}/soak/files/log"
    done &
    writers+=($!)
done
for writer in "${writers[@]}"; do
    wait "$writer"
done
for node in "${!mounts[@]}"; do
    sed -n "s/^$node //p" "$second/log" | diff <(seq $lines) -
done
head --lines=$((lines * ${#mounts[@]})) <&$follower | cmp - "$first/log"
kill $tail

rm -r "$second"
test ! -e "$first"
