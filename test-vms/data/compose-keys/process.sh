# The program of a container, its confinement, and the files that a stack is assembled from.

echo 'services: { included: { image: "box:1" } }' > included.yaml
echo 'services: { base: { environment: { INHERITED: two } } }' > base.yaml
echo 'RAW="quoted"' > raw.env
mkdir source tools
touch source/Recipe
# Stands in for the builder: the image contains the arguments of the build.
cat > tools/docker <<'END'
#!/bin/bash
case $1 in
    build)
        echo "$@" > root/arguments
        for word; do
            case $word in
                --file=*) cat "${word##*=}" ;;
                --secret=*) printenv "${word##*=}" ;;
            esac
        done >> root/arguments ;;
    save) pack_image "${2#--output=}" "{$server}" ;;
esac
END
chmod +x tools/docker
export -f pack_image
export server
PATH=$PWD/tools:$PATH up --profile selected

observe '/name /services image' inside app 'test $COVEY_JOB = process-app && test -e /www/index.html'
observe '/include[].path' inside included true
observe 'extends.file extends.service' inside app 'test $INHERITED = two'
observe 'entrypoint command user working_dir' logged app 'runs as 12 in /www'
observe 'group_add' inside app 'id -G | grep -w 56'
observe 'environment' inside app 'test $PLAIN = one'
observe 'env_file[].path env_file[].format env_file[].required' inside app 'test $RAW = \"quoted\"'
observe 'ulimits.*.soft ulimits.*.hard' inside app 'grep "open files *100 *200" /proc/$(pidof sleep)/limits'
observe 'post_start[].command post_start[].working_dir post_start[].environment' logged app 'hello in /bin'
observe 'post_start[].user' logged app 'hello .* as 7'
observe 'init' inside confined 'grep -x httpd /proc/1/comm'
observe 'init' inside terminal 'grep -Evx "sh|sleep" /proc/1/comm'
observe 'read_only' inside confined 'touch /file 2>&1 | grep Read-only'
observe 'cap_add cap_drop' inside confined 'grep "CapEff:.0*80400$" /proc/1/status'
all_but_chown=$(printf %016x $((0x$(sed -n 's/^CapPrm:.//p' /proc/self/status) & ~1)))
observe 'cap_add cap_drop' inside capable "grep CapEff:.$all_but_chown /proc/\$(pidof httpd)/status"
observe 'security_opt' inside confined 'grep NoNewPrivs:.1 /proc/1/status'
observe 'security_opt' inside selected 'grep NoNewPrivs:.0 /proc/$(pidof httpd)/status'
observe 'sysctls' inside confined 'grep -x 77 /proc/sys/net/core/somaxconn'
observe 'devices[].source devices[].target' inside confined 'test -c /dev/renamed'
observe 'devices[].permissions' inside confined '(: < /dev/renamed) && ! (: > /dev/renamed)'
observe 'tty' logged terminal '^terminal'
observe 'stdin_open' logged reader 'still open'
observe 'profiles' inside selected true
observe 'profiles' prints 'no job' covey job process-unselected
observe 'build.context build.dockerfile' inside built 'grep "file=source/Recipe .* source$" /arguments'
observe 'build.target build.args' inside built 'grep "target=last --build-arg=COLOR=red" /arguments'
observe 'build.dockerfile_inline' inside inline 'grep "FROM inline" /arguments'
observe 'build.secrets[].source build.secrets[].target' inside inline 'grep id=token, /arguments && grep RAW= /arguments'

covey stop process-app
observe 'pre_stop[].command pre_stop[].working_dir pre_stop[].environment' logged app 'bye in /tmp'
observe 'pre_stop[].user' logged app 'bye .* as 8'
observe 'stop_signal' logged app 'got USR1'
observe 'stop_grace_period' logged app 'outlived the default'
