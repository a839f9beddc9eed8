# The steps of a build in the cell. The client stores this file in the build task, and runs `sh FILE SERVICE STEP ARGUMENTS…`.
# It may use only what both busybox and the image quay.io/buildah/stable have.
set -eu
own=/cache/context/$1
step=$2
shift 2
settings=/tmp/covey
secrets=/dev/shm/secrets
# Cache mounts live in TMPDIR.
export TMPDIR=/cache/tmp BUILDAH_ISOLATION=chroot CONTAINERS_CONF=$settings/containers.conf \
    CONTAINERS_STORAGE_CONF=$settings/storage.conf CONTAINERS_REGISTRIES_CONF=$settings/registries.conf
policy=--signature-policy=$settings/policy.json

use_driver() {
    printf '[storage]\ndriver = "%s"\ngraphroot = "/cache/storage/%s"\nrunroot = "%s/run-%s"\n' \
        "$1" "$1" $settings "$1" >"$CONTAINERS_STORAGE_CONF"
}

configure() {
    mkdir -p $settings $TMPDIR /var
    # Some of buildah's large files ignore TMPDIR.
    rm -rf /var/tmp
    ln -s $TMPDIR /var/tmp
    # Buildah's user namespace then has all the ids of the task.
    echo root:1:65535 | tee /etc/subuid >/etc/subgid
    # Buildah looks for netavark, although `RUN` uses the task's network.
    ln -sf /bin/false $settings/netavark
    printf '[engine]\nhelper_binaries_dir = ["%s"]\n[network]\nnetwork_backend = "netavark"\n' \
        $settings >"$CONTAINERS_CONF"
    : >"$CONTAINERS_REGISTRIES_CONF"
    echo '{"default": [{"type": "insecureAcceptAnything"}]}' >$settings/policy.json
    for link in /cache/storage/*/*-containers; do [ ! -L "$link" ] || rm "$link"; done
    use_driver overlay
    buildah images >/dev/null 2>&1 || use_driver vfs
}

is_half_full() {
    set -- $(stat -f -c '%b %a %c %d' /cache)
    [ $(($2 * 2)) -lt "$1" ] || [ $(($4 * 2)) -lt "$3" ]
}

# Leaves half of the cache for the next build. What costs least to lose goes first.
prune() {
    rm -rf /cache/result /cache/base.tar $TMPDIR/buildah[0-9]* $TMPDIR/container_images_*
    # This fails if the cache is damaged.
    if buildah rm --all >/dev/null; then
        is_half_full || return 0
        echo "covey: removing the layers of earlier builds from the cache" >&2
        buildah rmi --prune >/dev/null || true
        is_half_full || return 0
    fi
    echo "covey: emptying the build cache" >&2
    rm -rf /cache/storage /cache/context $TMPDIR $settings
    configure
}

# Writes an OCI layout. Buildah's own `oci:` would convert the image, and drop its HEALTHCHECK.
export_image() {
    rm -rf /cache/result
    mkdir -p /cache/result/blobs
    buildah push --quiet $policy --disable-compression "$1" dir:/cache/result/blobs/sha256
    cd /cache/result/blobs/sha256
    digest=$(sha256sum <manifest.json | cut -c -64)
    printf '{"schemaVersion": 2, "manifests": [{"mediaType": "%s", "digest": "sha256:%s", "size": %s}]}' \
        application/vnd.docker.distribution.manifest.v2+json "$digest" "$(wc -c <manifest.json)" >../../index.json
    echo '{"imageLayoutVersion": "1.0.0"}' >../../oci-layout
    mv manifest.json "$digest"
    rm version
}

case $step in
prepare)
    configure
    prune
    ;;
version)
    buildah --version | sed 's/^[^0-9]*//'
    ;;
manifest)
    cat "$own/manifest" 2>/dev/null || true
    ;;
# Reads the paths to remove, and removes everything if $1 is `all`. Until `record`, the mirror counts as unknown.
remove)
    [ "$1" != all ] || rm -rf "$own/files"
    rm -f "$own/manifest"
    mkdir -p "$own/files"
    cd "$own/files"
    while IFS= read -r -d '' path; do rm -rf "./$path"; done
    ;;
unpack)
    tar -xpf - -C "$own/files"
    ;;
record)
    cat >"$own/manifest.new"
    sync -f "$own"
    mv "$own/manifest.new" "$own/manifest"
    ;;
# Reads the Dockerfile. Prints the images that it needed before, if the arguments in $1 are also the same.
dockerfile)
    mkdir -p "$own"
    cat >"$own/Dockerfile"
    key=$({ echo "$1"; cat "$own/Dockerfile"; } | sha256sum)
    [ "$key" = "$(cat "$own/key" 2>/dev/null)" ] || : >"$own/bases"
    echo "$key" >"$own/key"
    sort -u "$own/bases"
    # A short name would also match the images that other Dockerfiles have named.
    for name in $(buildah images --format '{{.Name}}:{{.Tag}}' | grep -v -e '^localhost/covey-base:' -e '^localhost/covey-built:' -e '<none>'); do
        buildah rmi "$name" >/dev/null
    done
    rm -rf $secrets
    ;;
# Reads the secret with the number $1.
secret)
    mkdir -p $secrets
    cat >"$secrets/$1"
    # Buildah copies a secret into the folder of the container that mounts it, so that must be in memory too.
    for folder in /cache/storage/*/*-containers; do
        memory=/dev/shm/${folder##*/}
        [ -L "$folder" ] || { rm -rf "$folder" && mkdir -p "$memory" && ln -s "$memory" "$folder"; }
    done
    ;;
# Stores the image that the node has supplied as the base with the digest $1.
load)
    buildah tag "$(buildah pull --quiet $policy oci-archive:/cache/base.tar)" "localhost/covey-base:$1"
    rm /cache/base.tar
    ;;
# Gives the base with the digest $1 the name $2. Fails if the cache lacks it.
name)
    buildah inspect --type image "localhost/covey-base:$1" >/dev/null 2>&1
    case $2 in
    # The digest may be that of an index, which the cache never sees, and `buildah tag` refuses such names.
    *@*)
        list=$(echo /cache/storage/*/*-images/images.json)
        grep -qF "\"$2\"" $list || sed -i "s|\"localhost/covey-base:$1\"|&,\"$2\"|g" $list
        ;;
    *) buildah tag "localhost/covey-base:$1" "$2" ;;
    esac
    grep -qxF -e "$2" "$own/bases" || echo "$2" >>"$own/bases"
    ;;
build)
    image=localhost/covey-built:$(echo "$own" | sha256sum | cut -c -32)
    buildah build $policy --pull=never --layers --format=docker --ignorefile=/dev/null --tag="$image" \
        --file="$own/Dockerfile" "$@" "$own/files" >&2
    export_image "$image"
    ;;
esac
