#cloud-config
# Adds a machine to a cell on its first boot. Replace JOIN_TOKEN, RELEASE_URL and NODE_ADDRESS.
write_files:
  - path: /run/covey-token
    permissions: "0600"
    content: JOIN_TOKEN
runcmd:
  - |
    set -e
    trap 'rm -f /run/covey-token /run/covey-install.sh' EXIT
    export COVEY_DOWNLOAD_URL='RELEASE_URL'
    curl -fsSL --retry 5 -o /run/covey-install.sh "$COVEY_DOWNLOAD_URL/install.sh"
    sh /run/covey-install.sh
    covey join NODE_ADDRESS --token @/run/covey-token
