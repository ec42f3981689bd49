# Puts SciFS into the user's cache on another host, and starts its helper. sh reads this from ssh, followed by a
# call of the function. The lines with "@scifs" are for bundle.rs. That sends nothing until it is asked to, so no
# program here can read ahead.
#
# Usage: bootstrap VERSION TOTAL_BYTES [FILE BYTES]...
bootstrap() {
    version=$1 total=$2
    shift 2
    say "system $(uname -srm)"
    read -r _ || exit

    case ${XDG_CACHE_HOME-} in
    /*) cache=$XDG_CACHE_HOME/scifs ;;
    *) cache=$HOME/.cache/scifs ;;
    esac
    dir=$cache/bin/$version
    (umask 077 && mkdir -p "$cache/bin") || refuse unwritable
    # Whoever can replace these files can run commands as this user.
    [ -O "$cache" ] && [ -O "$cache/bin" ] && is_private "$cache/bin" || refuse foreign
    [ ! -e "$dir" ] || [ -O "$dir" ] || refuse foreign
    is_complete "$dir" || (receive "$@") || refuse unwritable
    [ -x "$dir/scifs" ] || refuse noexec
    say starting
    exec "$dir/scifs" host-helper
}

# The user's start-up files may have printed an incomplete line.
say() {
    printf '\n@scifs %s\n' "$1"
}

refuse() {
    say "$1 $cache"
    exit 1
}

# Succeeds if no other user controls a directory or its parents. sshd itself vouches for the home.
is_private() (
    cd -P "$1" || exit
    set --
    until [ "$PWD" = / ] || [ . -ef "$HOME" ]; do
        set -- "$@" "$PWD"
        cd ..
    done
    [ -z "$(find "$@" -maxdepth 0 \( ! -user 0 ! -user "$(id -u)" \
        -o ! -perm -1000 \( -perm -002 -o -perm -020 ! -group "$(id -g)" \) \))" ]
)

is_complete() {
    wc -c "$1"/* 2>/dev/null | tail -n 1 | grep -q "^ *$total "
}

receive() {
    # A soft limit on file sizes is meant for the user's programs. They keep it, because this is a subshell.
    ulimit -S -f "$(ulimit -H -f)"
    new=$(mktemp -d "$dir.XXXXXX") || exit
    trap 'rm -rf "$new"' EXIT
    trap 'exit 1' HUP PIPE TERM
    while [ $# -gt 0 ]; do
        say "send $1"
        head -c "$2" >"$new/$1" || exit
        shift 2
    done
    is_complete "$new" && chmod 700 "$new"/* && sync "$new"/* || exit
    # Only complete copies get the final name, so a directory that is not complete has been damaged since.
    if [ -d "$dir" ] && ! is_complete "$dir"; then
        mv -f "$new"/* "$dir"
    fi
    # Of the hosts that share a home, the first one wins.
    mv -T "$new" "$dir" 2>/dev/null || is_complete "$dir"
}
