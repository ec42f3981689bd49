# Runs one of three Java programs on all nodes, and compares its result with that of plain java.
source "$(dirname "$0")/common.sh"

# Otherwise later jobs would keep threads that communicate a lot in one JVM, and hardly use the cluster.
export SCIFS_JVM_LEARN=0 SCIFS_JVM_TASKS=spread
export CLASSPATH=classes

if ((round == 0)); then
    adapter=$sources/jvm-adapter
    javac -encoding UTF-8 -d classes -sourcepath "$adapter/api/src/main/java:$adapter/tests/src/main/java" \
        "$sources/examples/java/Render.java" \
        "$adapter"/tests/src/main/java/programs/{Monitor,Collection}Cases.java
fi

compare_image() {
    [[ -e expected.png ]] || java Render expected.png
    job java ${#mounts[@]} Render "${mounts[0]}/soak/image.png"
    cmp expected.png "${mounts[1]}/soak/image.png"
    rm "${mounts[-1]}/soak/image.png"
}

compare_output() {
    [[ -e $1.expected ]] || java "$1" > "$1.expected"
    job java ${#mounts[@]} "$1" | diff "$1.expected" -
}

# The second term keeps a program from always starting on the same one of three nodes.
case $(((round + round / 3) % 3)) in
    0) compare_image ;;
    1) compare_output programs.MonitorCases ;;
    2) compare_output programs.CollectionCases ;;
esac
