# The rpm package of the files that `pack` has staged. Its scripts do the same as those in debian/.

# The binary must keep the bytes that were signed, so rpm must not strip it.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.xzdio
# The same files give the same package.
%global _buildhost covey.invalid
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: covey
Version: %{covey_version}
Release: 1
Summary: Container runtime and cluster manager
License: Apache-2.0
AutoReqProv: no
Recommends: ca-certificates, e2fsprogs

%description
covey runs services and batch jobs in containers on a cluster of machines.
The package starts nothing: run `covey init` on the first machine, and
`covey join` on the others. Removing it keeps the data in /var/lib/covey.

%install
cp -R "%{covey_usr}" "%{buildroot}/usr"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"

%files
/usr/bin/covey
/usr/lib/systemd/system/*.service
/usr/share/bash-completion/completions/covey
/usr/share/fish/vendor_completions.d/covey.fish
/usr/share/zsh/site-functions/_covey
/usr/share/man/man1/*
/usr/share/doc/covey

%pre
[ "$1" = 1 ] || exit 0
for file in /usr/bin/covey /usr/lib/systemd/system/covey.service; do
  [ -e "$file" ] || continue
  echo "covey: cannot install the package: it would replace $file, which was set up by hand" >&2
  echo "  hint: move the binary to /usr/local/bin and the unit to /etc/systemd/system, or delete them" >&2
  exit 1
done

%post
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
if [ ! -e /var/lib/covey/identity.json ]; then
  echo 'covey: run `covey init` to create a cell, or `covey join` to join one'
elif [ -e /var/lib/covey/installed ] && [ -d /run/systemd/system ]; then
  systemctl try-restart covey.service || echo "covey: the agent does not start: see journalctl -u covey" >&2
fi

%preun
[ "$1" != 0 ] || /usr/bin/covey package remove

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
