# Prints a line `NAME=RESULT` for each thing that a program can observe in its container.
probe() { echo "$1=$(eval "$2" 2>/dev/null | xargs)"; }
works() { probe "$1" "if ($2) >/dev/null; then echo yes; else echo no; fi"; }
status() { probe "$1" "grep '^$2:' /proc/self/status | cut -f2"; }
# A closed port refuses the connection only if the name resolves.
resolves() { works "$1" "timeout 5 nc -w2 $2 1 2>&1 | grep refused"; }

resolves service-name peer
resolves container-name inside-peer-1
resolves network-name peer.inside_default
resolves own-name "$(hostname)"
works dns-udp 'timeout 5 nslookup -type=a peer 127.0.0.11 | grep ^Name'
works dns-tcp "(printf '\0\26\0\1\1\0\0\1\0\0\0\0\0\0\4peer\0\0\1\0\1'; sleep 1) | timeout 5 nc 127.0.0.11 53 | grep -a peer"
works nameserver 'grep "^nameserver 127.0.0.11" /etc/resolv.conf'
works search-domain 'grep covey.internal /etc/resolv.conf'
works host-name 'hostname | grep -Ex "[0-9a-f]{12}"'
works hostname-variable 'env | grep -x "HOSTNAME=$(hostname)"'
probe variables 'env | cut -d= -f1 | grep -v ^COVEY_ | sort'
works covey-variables 'env | grep ^COVEY_'
probe home 'echo $HOME'
for file in hosts hostname resolv.conf; do
    works "write-$file" "echo >> /etc/$file"
done
works etc-mounts 'grep " /etc/hosts " /proc/mounts'
probe ipv6-names 'grep -o "ip6-[a-z]*" /etc/hosts | sort'
works dockerenv 'test -f /.dockerenv'
probe mtab 'readlink /etc/mtab'
probe user 'id -u; id -g'
probe groups 'id -G'
probe user-namespace 'awk "{ print \$3 }" /proc/self/uid_map'
probe umask umask
probe directory pwd
probe stdin 'readlink /proc/self/fd/0'
status capabilities CapEff
status new-privileges NoNewPrivs
status seccomp Seccomp
status blocked-signals SigBlk
probe devices 'ls /dev'
probe shared-memory 'df -k /dev/shm | awk "END { print \$2 }"'
probe root-mode 'stat -c "%a %u" / /etc /tmp /etc/hosts'
probe interfaces 'ls /sys/class/net'
works mtu 'grep -x 1500 /sys/class/net/eth0/mtu'
probe low-ports 'cat /proc/sys/net/ipv4/ip_unprivileged_port_start'
works ping 'ping -c1 -W2 127.0.0.1'
works write-sysctl 'echo 1 > /proc/sys/net/ipv4/ip_forward'
works make-device 'mknod /tmp/null c 1 3'
works high-owner 'touch /tmp/owned && chown 100000 /tmp/owned'
works mount 'mount -t tmpfs tmpfs /tmp'
