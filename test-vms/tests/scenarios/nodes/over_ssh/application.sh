# Starts Docker on the laptop, and writes the sources of an application. $1 has Debian's unpacked packages.
grep -q '^changes /usr overlay' /proc/mounts

cp -a "$1/usr/." /usr
rm -f /usr/local/bin/docker /etc/docker/daemon.json
setsid dockerd --iptables=false --bridge=none --storage-driver=vfs --data-root /srv/docker < /dev/null > /srv/docker.log 2>&1 &

mkdir /srv/app
cd /srv/app
cp "$(command -v busybox)" .
echo 'built on the laptop' > index.html
cat > Dockerfile <<END
FROM scratch
COPY busybox index.html /
CMD ["/busybox", "httpd", "-f", "-p", "8080"]
END
cat > compose.yaml <<END
name: app
services:
  web:
    build: .
    ports: ["8080:8080"]
    deploy: { replicas: 3 }
END
