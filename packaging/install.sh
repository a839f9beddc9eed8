#!/bin/sh
# Downloads covey, verifies it and installs it: a package on Linux, and the client on macOS. It starts nothing.
#
#   COVEY_DOWNLOAD_URL  the directory that has the files of a release
#   COVEY_RELEASE_KEY   the minisign public key with which the release must be signed
set -eu

# `make release` fills in these defaults.
default_url=''
default_key=''

fail() {
  printf 'covey: %s\n' "$1" >&2
  [ $# -lt 2 ] || printf '  hint: %s\n' "$2" >&2
  exit 1
}

has() {
  command -v "$1" >/dev/null 2>&1
}

as_root() {
  if [ "$(id -u)" = 0 ]; then
    "$@"
  else
    has sudo || fail "the installation needs root, and sudo is not installed" "run this script as root"
    sudo "$@"
  fi
}

choose_file() {
  case "$(uname -m)" in
  x86_64 | amd64) arch=amd64 ;;
  aarch64 | arm64) arch=arm64 ;;
  *) fail "unsupported processor: $(uname -m)" "covey runs on amd64 and arm64" ;;
  esac
  case "$(uname -s)" in
  Linux) ;;
  Darwin) file="covey-macos-$arch" && return ;;
  *) fail "unsupported system: $(uname -s)" "use Linux or macOS, or download covey-windows-amd64.exe for Windows" ;;
  esac
  if has apt-get; then
    file="covey_$arch.deb"
  elif has rpm; then
    file="covey_$arch.rpm"
  else
    fail "unsupported system: it has neither apt nor rpm" "install the static binary $url/covey-linux-$arch by hand"
  fi
}

download() {
  if has curl; then
    curl --fail --silent --show-error --location --proto-redir =https --speed-time 60 --output "$1" "$url/$1"
  elif has wget; then
    wget -q -T 60 -O "$1" "$url/$1"
  else
    fail "cannot download covey: neither curl nor wget is installed"
  fi || fail "cannot download $url/$1"
}

# Few machines have minisign, but most have OpenSSL 3. A signature is Ed25519 over the file's BLAKE2b hash.
verify_with_openssl() {
  {
    echo MCowBQYDK2VwAyEA | openssl base64 -d # the DER header of an Ed25519 key
    echo "$key" | openssl base64 -d -A | tail -c 32
  } >key.der
  sed -n 2p SHA256SUMS.minisig | openssl base64 -d -A | tail -c 64 >signature
  openssl dgst -blake2b512 -binary -out digest SHA256SUMS &&
    openssl pkeyutl -verify -pubin -keyform DER -inkey key.der -rawin -in digest -sigfile signature
}

verify_signature() {
  download SHA256SUMS.minisig
  if has minisign; then
    minisign -V -P "$key" -m SHA256SUMS >/dev/null 2>&1
  elif openssl pkeyutl -help 2>&1 | grep -q rawin; then
    verify_with_openssl >/dev/null 2>&1
  else
    fail "cannot verify the release's signature" "install minisign or OpenSSL 3, and try again"
  fi || fail "wrong signature: the release at $url is not signed with the key $key. Nothing was installed."
}

verify_checksum() {
  if has sha256sum; then
    line="$(sha256sum "$file")"
  else
    line="$(shasum -a 256 "$file")"
  fi
  grep -Fqx "$line" SHA256SUMS ||
    fail "wrong checksum: $url/$file is incomplete or has been changed. Nothing was installed."
}

install_file() {
  case "$file" in
  *.deb) as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q -o DPkg::Lock::Timeout=300 "$PWD/$file" ;;
  *.rpm) as_root rpm --upgrade --replacepkgs "$file" ;;
  *) as_root mkdir -p /usr/local/bin && as_root install -m 755 "$file" /usr/local/bin/covey ;;
  esac || fail "cannot install $file (see above)"
}

main() {
  url="${COVEY_DOWNLOAD_URL:-$default_url}"
  url="${url%/}"
  key="${COVEY_RELEASE_KEY:-$default_key}"
  [ -n "$url" ] || fail "no download location is set" "set COVEY_DOWNLOAD_URL to the directory that has the release's files"
  choose_file

  scratch="$(mktemp -d)"
  trap 'rm -rf "$scratch"' EXIT
  trap 'exit 1' HUP INT TERM
  # apt reads the package as an unprivileged user. Nobody else may change a file after it was verified.
  umask 022
  chmod 755 "$scratch"
  cd "$scratch"

  download SHA256SUMS
  if [ -n "$key" ]; then
    verify_signature
  else
    echo "covey: warning: COVEY_RELEASE_KEY is not set, so only the checksum is verified" >&2
  fi
  download "$file"
  verify_checksum
  install_file
  echo "covey: installed $file"
}

# Only this line acts, so a truncated download of the script does nothing.
main </dev/null
