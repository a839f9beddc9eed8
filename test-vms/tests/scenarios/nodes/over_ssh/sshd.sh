# Prepares a bare lab host for sshd and sudo. $1 has Debian's unpacked packages, and $2 is the laptop's public key.
# The key logs in as `root`, as `ann`, whose sudo needs no password, and as `bob`, whose sudo needs one.

# Never change the files of the real machine.
grep -q '^changes /usr overlay' /proc/mounts
grep -q '^changes /etc overlay' /proc/mounts

cp -a "$1/usr/." /usr
rm -f /usr/bin/covey /usr/local/bin/covey
mkdir -p /etc/ssh /run/sshd
id sshd || useradd --system sshd
for user in ann bob; do
    id $user || useradd --home-dir /srv --shell /bin/sh $user
done
printf '%s:secret\n' root ann bob | chpasswd

cp "$1/etc/pam.d/sudo" /etc/pam.d
printf '%s\n' 'Defaults !fqdn' 'ann ALL=NOPASSWD: ALL' 'bob ALL=ALL' > /etc/sudoers
chmod 440 /etc/sudoers

ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/lab_key
echo "$2" > /etc/ssh/lab_users
cat > /etc/ssh/sshd_config <<END
HostKey /etc/ssh/lab_key
AuthorizedKeysFile /etc/ssh/lab_users
AuthenticationMethods publickey
SetEnv HOME=/srv
END
