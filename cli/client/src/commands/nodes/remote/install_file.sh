# Installs the uploaded $file, which must have $size bytes. $agent_unit and $tasks_unit are the texts of the systemd units.
trap 'rm -f "$file" /usr/bin/covey.new' EXIT
if [ "$(wc -c < "$file")" -ne "$size" ]; then
    echo "the upload is incomplete" >&2
    exit 1
fi
case $file in
*.deb) dpkg --install "$file" ;;
*.rpm) rpm --upgrade --replacepkgs "$file" ;;
*)
    install -m 755 "$file" /usr/bin/covey.new
    /usr/bin/covey.new --version
    if [ -d /run/systemd/system ]; then
        # These are the paths of the packages, so that a package can replace this installation later.
        mkdir -p /usr/lib/systemd/system
        printf %s "$agent_unit" > /usr/lib/systemd/system/covey.service
        printf %s "$tasks_unit" > /usr/lib/systemd/system/covey-tasks.service
        systemctl daemon-reload
    fi
    # The binary comes last, because a machine that has it counts as installed.
    sync /usr/bin/covey.new
    mv /usr/bin/covey.new /usr/bin/covey
    ;;
esac
