name: placement
x-covey: { task: { grace: 0s } }
services:
  spread: { image: "box:1", deploy: { replicas: 6, placement: { preferences: [{ spread: node.labels.side }] } } }
  native: { image: "box:1", platform: "linux/${ARCH}" }
  foreign: { image: "box:1", platform: linux/riscv64 }
  red: { image: "box:1", labels: { team: red } }
  front: { image: "box:1", deploy: { labels: { tier: front } } }
