name: outside
x-covey: { require: [node=h1], update: { watch: 0s }, task: { grace: 0s } }
services:
  pulled: { image: "localhost:5000/moving:1", pull_policy: always }
  resolving: { image: "box:1", dns: [127.0.0.53], dns_opt: ["ndots:3"] }
