//! Explains what replaces a service that needs Docker's socket.

/// A common reason to mount the socket.
struct Purpose {
    /// Parts of the names of images with this purpose.
    images: &'static [&'static str],
    advice: &'static str,
}

const PURPOSES: [Purpose; 5] = [
    Purpose {
        images: &["traefik", "nginx-proxy", "caddy", "docker-gen", "acme-companion"],
        advice: "covey has its own reverse proxy: remove this service, and give the others \
                 `x-covey: { domain: NAME }`; `covey job render` converts Traefik's `Host(...)` labels",
    },
    Purpose {
        images: &["watchtower", "ouroboros", "diun", "whats-up-docker", "getwud/", "shepherd"],
        advice: "to update images, remove this service, and set `pull_policy: daily` on the others",
    },
    Purpose {
        images: &["portainer", "dockge", "yacht", "swarmpit", "komodo", "visualizer"],
        advice: "covey has its own dashboard: remove this service, and use `covey ui`",
    },
    Purpose {
        images: &["dozzle", "logspout", "promtail", "filebeat", "timberio/vector"],
        advice: "covey collects the logs itself: remove this service, and use `covey logs` or `covey ui`",
    },
    Purpose {
        images: &["cadvisor", "netdata", "glances", "beszel", "telegraf"],
        advice: "covey measures its containers itself: remove the line, and use `covey report top` or `covey ui`",
    },
];

const GENERAL_ADVICE: &str = "remove the line if the program can do without; `covey ui` shows what runs, \
                              and `x-covey: { domain: NAME }` replaces a proxy";

/// Returns the hint for a service with this image.
pub(super) fn advice(image: &str) -> &'static str {
    let purpose = PURPOSES.iter().find(|purpose| purpose.images.iter().any(|part| image.contains(*part)));
    purpose.map_or(GENERAL_ADVICE, |purpose| purpose.advice)
}
