# Names, ports and networks.

# reaches SERVICE NAME
reaches() {
    inside "$1" "timeout 10 wget -qO- http://$2 | grep served"
}

# Nothing listens in the container, so its kernel counts the datagram under NoPorts.
datagram_arrives() {
    echo hello > /dev/udp/127.0.0.1/8053
    inside datagrams 'grep -E "^Udp: [0-9]+ [1-9]" /proc/net/snmp'
}

# Starts a web server outside the cell, in a network namespace behind h1. The server ends with the lab.
start_outside_server() {
    unshare --net busybox httpd -f -h root/www > /dev/null 2>&1 &
    local pid=$!
    eventually test ! "/proc/$pid/ns/net" -ef /proc/self/ns/net
    ip link add outside type veth peer name eth0 netns $pid
    ip address add 198.51.100.1/24 dev outside
    ip link set outside up
    nsenter --target $pid --net sh -c 'ip address add 198.51.100.2/24 dev eth0 && ip link set eth0 up'
}

start_outside_server
up
observe 'hostname' inside web 'test $(hostname) = own-name'
observe 'container_name' reaches client container
observe 'networks.*.aliases' reaches client alias
observe 'links' reaches client linked
observe 'expose' inside client 'test $PORT_p80 = 80'
observe 'extra_hosts' inside client 'grep "192.0.2.1.*extra" /etc/hosts'
observe 'dns_search' inside client 'grep "^search.*example.test" /etc/resolv.conf'
observe 'ports[].target ports[].published ports[].mode' prints served busybox wget -Y off -qO- http://127.0.0.1:8080
observe 'ports[].host_ip' prints refused busybox wget -Y off -qO- http://127.0.0.2:8080
observe 'ports[].protocol' datagram_arrives
observe '/networks.*.name /networks.*.external.name' reaches named legacy
observe 'networks' inside named '! timeout 3 wget -qO- http://web'
eventually reaches closed closed
eventually reaches open 198.51.100.2
eventually prints served busybox wget -Y off -qO- http://127.0.0.1:8082
observe '/networks.*.internal' inside closed 'timeout 10 wget -qO- http://198.51.100.2 2>&1 | grep refused'
observe '/networks.*.internal' prints refused busybox wget -Y off -qO- http://127.0.0.1:8081
observe 'network_mode' inside offline 'test "$(ip -o -4 address | grep -vw lo)" = ""'
