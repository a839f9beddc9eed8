# Keys that name servers outside the cell: a registry and a DNS server.

# add_blob FILE TYPE: stores a file in the registry, and prints its descriptor.
add_blob() {
    local digest
    digest=sha256:$(sha256sum "$1" | cut -d' ' -f1)
    cp "$1" "$repository/blobs/$digest"
    echo "{\"mediaType\": \"$oci.$2\", \"digest\": \"$digest\", \"size\": $(stat -c %s "$1")}"
}

# push RELEASE: moves the tag to a new image.
push() {
    echo "$1" > root/release
    pack_image moving.tar "{$server}"
    printf '{"schemaVersion": 2, "mediaType": "%s", "config": %s, "layers": [%s]}' \
        "$oci.manifest.v1+json" "$(add_blob config.json config.v1+json)" "$(add_blob layer.tar layer.v1.tar)" > manifest
    cp manifest "$repository/manifests/1"
    cp manifest "$repository/manifests/sha256:$(sha256sum manifest | cut -d' ' -f1)"
}

oci=application/vnd.oci.image
repository=registry/v2/moving
mkdir -p $repository/{blobs,manifests}
touch registry/v2/index.html
# The server ends with the lab.
busybox httpd -p 127.0.0.1:5000 -h registry

push one
up
eventually inside pulled 'grep one /release'
push two
up
observe 'pull_policy' inside pulled 'grep two /release'
# A task queries a loopback server itself. The forwarding to other servers is tested with the job key.
observe 'dns' inside resolving 'grep "nameserver 127.0.0.53" /etc/resolv.conf'
observe 'dns_opt' inside resolving 'grep "^options.*ndots:3" /etc/resolv.conf'
