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
observe '/networks.*.internal' prints refused busybox wget -Y off -qO- http://127.0.0.1:8081
observe 'network_mode' inside offline 'test "$(ip -o -4 address | grep -vw lo)" = ""'
