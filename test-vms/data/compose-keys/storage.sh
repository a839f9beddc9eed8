# Mounts, secrets and configs.

mkdir -p /srv/bound
echo node > /srv/bound/file
echo stored > text
echo external | covey secret set outside
is_refused() {
    ! TEXT=variable covey run storage.yaml > said 2>&1 && grep 'external volume legacy_main does not exist' said
}
observe '/volumes.*.external' is_refused
TEXT=variable up --ignore volumes.legacy.external

observe 'shm_size' inside app 'grep "/dev/shm .*size=3072k" /proc/mounts'
observe 'tmpfs' inside app 'grep "/short tmpfs .*size=1024k" /proc/mounts'
observe 'volumes[].type volumes[].tmpfs.size' inside app 'grep "/long tmpfs .*size=2048k" /proc/mounts'
observe 'volumes[].source volumes[].target' inside app 'touch /data/file /created/file && test -e /view/file'
observe 'volumes[].volume.subpath' inside app 'touch /part/inner && test -e /data/part/inner'
observe 'volumes[].volume.nocopy' inside app 'touch /seeded/own && test ! -e /seeded/file'
observe 'volumes[].read_only' inside app 'touch /view/file 2>&1 | grep Read-only'
observe 'volumes[].bind.create_host_path' test -e /srv/created/file
echo edited > text
observe 'volumes[].source' inside app 'grep stored /sent'
observe '/volumes.*.driver_opts' inside app 'grep node /bound/file'
observe 'secrets[].source secrets[].target /secrets.*.file' inside app 'grep stored /run/secrets/renamed'
observe 'secrets[].uid secrets[].gid secrets[].mode' inside app 'stat -Lc %u:%g:%a /run/secrets/renamed | grep -x 1:2:440'
observe '/secrets.*.environment' inside app 'grep variable /run/secrets/variable'
observe '/secrets.*.name' inside app 'grep external /run/secrets/named'
observe '/secrets.*.external.name' inside app 'grep external /run/secrets/legacy'
observe 'configs[].source configs[].target /configs.*.file' inside app 'grep stored /renamed'
observe 'configs[].uid configs[].gid configs[].mode' inside app 'stat -Lc %u:%g:%a /renamed | grep -x 3:4:640'
observe '/configs.*.environment' inside app 'grep variable /variable'
observe '/configs.*.content' inside app 'grep written /inline'

inside app 'touch /legacy/file'
BRANCH=feature TEXT=variable up --ignore volumes.legacy.external
observe '/volumes.*.name' inside app 'test ! -e /data/file'
observe '/volumes.*.external.name' inside app 'test ! -e /legacy/file'
BRANCH=main TEXT=variable up
observe '/volumes.*.name' inside app 'test -e /data/file'
observe '/volumes.*.external.name' inside app 'test -e /legacy/file'
