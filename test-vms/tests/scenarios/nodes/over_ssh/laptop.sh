# Gives a bare lab host an ssh client and a key, and prints the public key. $1 has Debian's unpacked packages.

# Never change the files of the real machine.
grep -q '^changes /usr overlay' /proc/mounts
grep -q '^changes /etc overlay' /proc/mounts

cp -a "$1/usr/." /usr
mkdir -p /etc/ssh
ssh-keygen -q -t ed25519 -N '' -f /srv/key
cat > /etc/ssh/ssh_config <<END
IdentityFile /srv/key
UserKnownHostsFile /srv/known_hosts
StrictHostKeyChecking accept-new
END
cat /srv/key.pub
