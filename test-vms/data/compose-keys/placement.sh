# Keys that select nodes and jobs. This case needs a third host.

waits_for_its_architecture() {
    prints 'arch=riscv64' covey why placement-foreign && runs_with foreign COVEY_INDEX ''
}

# is_stopped_by SERVICE SELECTOR
is_stopped_by() {
    covey stop -l "$2"
    runs_with "$1" COVEY_INDEX ''
}

# has_side NODE SIDE
has_side() {
    prints "^$1 .*side=$2" covey nodes
}

covey label h1 side=left
covey label h2 side=left
covey label h3 side=right
eventually has_side h1 left
eventually has_side h2 left
eventually has_side h3 right
up

# By default, each node would get two tasks.
observe 'deploy.placement.preferences[].spread' runs_with spread COVEY_NODE '(h[12] ){3}h3 h3 h3'
for service in native red front; do
    eventually runs_with $service COVEY_INDEX 0
done
observe 'platform' waits_for_its_architecture

# Each selector must end the container of its own service, and no other.
observe 'labels' is_stopped_by red team=red
eventually runs_with front COVEY_INDEX 0
observe 'deploy.labels' is_stopped_by front tier=front
eventually runs_with native COVEY_INDEX 0
