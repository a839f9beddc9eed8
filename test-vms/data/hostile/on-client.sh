# The attacks that the tenant runs through the API, in an empty directory. Each stops at the first refusal.
set -e

images() {
  for number in $(seq 30); do
    # A file that is too large for a job is sent as an image.
    head -c 3000000 /dev/urandom > $number
    cat > compose.yaml <<END
name: images
services:
  holder: { image: "busybox:1.37", command: [sleep, "300"], scale: 0, volumes: ["./$number:/$number:ro"] }
END
    covey run compose.yaml
  done
}

events() {
  for number in $(seq 40); do
    echo $number | covey secret set noise
  done
}

ledger() {
  for number in $(seq 100); do
    head -c 150000 /dev/urandom > ballast
    cat > job.toml <<END
name = "ledger-$number"
band = "free"
require = ["target=nowhere"]
task = { image = "busybox:1.37", command = ["sh"], files = [{ path = "/ballast", from = "ballast" }] }
END
    covey run job.toml
  done
}

"$1"
