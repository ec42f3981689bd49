# The start of the script that runs the commands of a page; see tutorial.rs.
set -e
tutorial_dir=$PWD

# A page that fails halfway leaves its programs and nodes running.
tutorial_clean_up() {
    trap - ERR
    set +e
    cd "$tutorial_dir"
    kill $(jobs -p)
    scifs dev down dsm
    findmnt --list --noheadings --output TARGET | grep -F "$tutorial_dir/" | xargs -r umount --lazy
}
trap 'tutorial_clean_up >/dev/null 2>&1' EXIT
trap 'echo "exit status $? from: $BASH_COMMAND" >&2' ERR
trap 'echo "timed out" >&2; exit 1' TERM
