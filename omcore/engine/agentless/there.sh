# Runs on a machine that `omview --agentless` watches. Needs a shell, basic tools and /proc, and writes nothing.
# It answers questions, one a line; a dot ends each answer. What users of that machine can choose (names, command
# lines) is always prefixed with a path, so that it cannot be mistaken for another line.
LC_ALL=C
export LC_ALL
exec 2>/dev/null
echo "omview-look 1"
while read -r question pids; do
    case $question in
    load)
        read -r cpu </proc/stat
        echo "/proc/stat:$cpu"
        echo "/dev/pts:$(cd /dev/pts && echo *)"
        grep '' /proc/loadavg /proc/uptime /proc/net/dev /proc/pressure/cpu
        grep -E '^(Mem[A-Za-z]*|Buffers|Cached|SReclaimable|Shmem):' /proc/meminfo /dev/null
        grep -E '^(size|c_min) ' /proc/spl/kstat/zfs/arcstats /dev/null
        ;;
    machine)
        echo "cores $(grep -c '^cpu[0-9]' /proc/stat)"
        echo "page $(getconf PAGESIZE || echo 4096)"
        echo "system $(uname -srm)"
        echo "order $(printf '\001\000' | od -An -t u2)"
        echo "came $SSH_CONNECTION"
        ;;
    processes)
        grep -a '' /proc/[0-9]*/stat /dev/null
        ;;
    names)
        owners=''
        for pid in $pids; do
            owners="$owners /proc/$pid"
        done
        for pid in $pids; do
            printf '/proc/%s/cmdline:' "$pid"
            tr '\000\n' '  ' <"/proc/$pid/cmdline"
            echo
        done | cut -b 1-1000
        stat -c '%n:%u %U' $owners
        ;;
    logins)
        held='' told=''
        for pid in $pids; do
            held="$held /proc/$pid/fd/*" told="$told /proc/$pid/environ"
        done
        ls -ld $held | grep -o '/proc/[0-9]*/fd/[0-9]* -> socket:.*'
        grep -ao 'SSH_CONNECTION=[0-9a-fA-F.: ]*' $told /dev/null
        grep ' 01 ' /proc/net/tcp /proc/net/tcp6
        echo "now $(date +%s)"
        stat -c '%n:%X' /dev/pts/*
        who | sed 's/^/who /'
        ;;
    esac
    echo .
done
