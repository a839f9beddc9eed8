# Prints what `Facts` needs to know about a machine, and changes nothing.
echo "system=$(uname -s)"
echo "processor=$(uname -m)"
echo "connection=${SSH_CONNECTION:-}"
if command -v covey > /dev/null; then
    echo installed=yes
fi
if [ -e /etc/covey/agent.toml ]; then
    echo configured=yes
fi
if [ "$(id -u)" = 0 ]; then
    echo access=root
elif sudo -n -k sh -c : 2> /dev/null; then
    echo access=sudo
elif command -v sudo > /dev/null; then
    echo access=password
fi
