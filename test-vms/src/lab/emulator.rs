//! A host that is a virtual machine. The emulator and virtiofsd, which shares this machine's files with the guest, run
//! in the host's cgroup and network namespace. So power off, limits and network faults work as for other hosts.

use std::{
    ffi::OsString,
    fs,
    os::{
        fd::{AsRawFd, BorrowedFd, OwnedFd},
        unix::{net::UnixListener, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use nix::{
    fcntl::{FcntlArg, FdFlag, fcntl},
    sys::resource::{Resource, getrlimit},
};

use super::{
    Error, Result,
    host::RunningHost,
    namespaces::spawn_detached,
    network,
    state::{Files, Host, Limits},
};
use crate::{
    error::{output_of, tail},
    guest::{self, Request, Response},
    process::log_to,
    vm::{
        assets::{VIRTIOFSD, VmAssets, drive},
        disk,
    },
    wait,
};

/// The guest's kernel is told that its time stamp counter runs at 10 GHz. The counter really runs at this
/// machine's rate, so the guest's clocks are three to five times too slow (time dilation; Gupta et al., NSDI
/// 2006). Without this, emulated voters that share two cores miss Raft's timeouts and keep electing new
/// leaders.
const CLAIMED_TSC_KHZ: u32 = 10_000_000;
/// The cgroup of the emulator, a child of the host's.
const EMULATOR_CGROUP: &str = "emulator";
/// How long a virtual machine may take to respond on a busy machine. Booting takes 5 s of CPU time.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(180);
/// Poll interval for conditions in a virtual machine; one check takes about a tenth of it.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum memory of an emulator in addition to the guest's memory. A third of it is translated code, which is limited
/// below because its default limit is 1 GiB.
pub(super) const EMULATOR_OVERHEAD_BYTES: u64 = 768 << 20;
/// The name under which virtiofs offers this machine's files to the guest.
const VIRTIOFS_TAG: &str = "machine";
/// Number of console lines in an error.
const LOG_LINES: usize = 30;

/// Kernel modules for the root, the disk and the network, then those for containers, which a stock system would load on
/// demand.
pub const MODULES: [&str; 29] = [
    "virtio_pci",
    "virtio_blk",
    "virtio_net",
    "fuse",
    "virtiofs",
    "quota_v2",
    "bfq",
    "overlay",
    "loop",
    "tun",
    "veth",
    "bridge",
    "nf_tables",
    "nft_chain_nat",
    "nft_nat",
    "nft_masq",
    "nft_ct",
    "nft_fib_inet",
    "nft_reject_inet",
    "nft_reject_ipv4",
    "nft_hash",
    "nf_conntrack_netlink",
    "tcp_diag",
    "nft_limit",
    "nft_numgen",
    "nft_log",
    "nfnetlink_log",
    "sch_netem",
    "sch_tbf",
];

/// A host with the file `debian` in its directory boots its own disk. There the guest's server is a service of systemd, and
/// borrows `ip` from this machine.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mount -t devtmpfs dev /dev
for module in /modules/*; do /bin/busybox insmod $module || echo "cannot load $module"; done
/bin/busybox mount -t virtiofs machine /root || echo "cannot mount the machine's files"
if [ -e "/root$COVEY_HOST/debian" ]; then
  export PATH=/bin; /bin/busybox --install -s /bin
  until [ -b /dev/vda ]; do sleep 0.1; done
  mkdir /disk; mount -t ext4 /dev/vda /disk; mkdir -p /disk/machine /disk/var/lib/covey-lab
  mount --bind /root/var/lib/covey-lab /disk/var/lib/covey-lab; mount --move /root /disk/machine; mount --move /dev /disk/dev
  basename "$COVEY_HOST" > /disk/etc/hostname; ln -sf "$COVEY_HOST/../hosts" /disk/etc/hosts
  printf '#!/bin/sh\nexec chroot /machine ip "$@"\n' > /disk/usr/sbin/ip; chmod +x /disk/usr/sbin/ip
  printf '[Service]\nExecStart=/machine%s guest %s\nStandardOutput=journal+console\n' \
    "$(readlink "/disk$COVEY_HOST/lab")" "$COVEY_HOST" > /disk/etc/systemd/system/lab.service
  ln -sf ../lab.service /disk/etc/systemd/system/multi-user.target.wants/
  exec switch_root /disk /sbin/init
fi
/bin/busybox mount --move /dev /root/dev
exec /bin/busybox switch_root /root "$COVEY_HOST/lab" guest "$COVEY_HOST"
"#;

/// Downloads the emulator and the kernel, and writes the initramfs of the lab's virtual machines, unless they exist.
pub(super) fn prepare_initramfs(files: &Files, covey_lab: &Path, progress: fn(&str)) -> Result<()> {
    let prepared = || -> Result<()> {
        if !covey_lab.is_file() {
            return Err(Error::Missing(format!(
                "there is no covey-lab binary at {}; virtual machines run it as their first process; build it with `make build`",
                covey_lab.display()
            )));
        }
        if !VmAssets::is_cached() {
            progress("downloading Debian's emulator and kernel (only once)");
        }
        let assets = VmAssets::get()?;
        let to = files.initramfs();
        let new = files.initramfs().with_extension("new");
        if !to.exists() {
            disk::initramfs(&assets, &MODULES, INIT, &new)?;
            fs::rename(&new, &to).map_err(Error::file("create", &to))?;
        }
        Ok(())
    };
    prepared().map_err(Error::context("prepare virtual machines"))
}

/// Formats the disk of a virtual machine: with a journal, because the machine can lose power, and with project quotas.
pub(super) fn format_disk(path: &Path) -> Result<()> {
    let mut mke2fs = Command::new("mke2fs");
    mke2fs.args(["-q", "-F", "-t", "ext4", "-m", "0", "-O", "quota,project"]);
    mke2fs.args(["-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard,quotatype=prjquota"]);
    output_of(mke2fs.arg(path)).map(drop)
}

impl RunningHost {
    /// Starts the emulator of a host whose network is set up, and waits until the guest responds.
    pub(super) fn start_vm(
        &self,
        files: &Files,
        host: &Host,
        limits: Limits,
        covey_lab: &Path,
    ) -> Result<()> {
        let emulate = || -> Result<()> {
            let settings = guest::Settings {
                name: self.name.clone(),
                addr: host.addr,
                data: self.data(),
                names: files.hosts_file(),
            };
            let path = self.dir.join(guest::SETTINGS_FILE);
            let text =
                serde_json::to_vec(&settings).map_err(|why| Error::file("write", &path)(why.into()))?;
            fs::write(&path, text).map_err(Error::file("write", &path))?;
            let link = self.dir.join("lab");
            // The link does not exist on the first boot. If an old one cannot be removed, `symlink` below
            // fails.
            let _ = fs::remove_file(&link);
            std::os::unix::fs::symlink(covey_lab, &link).map_err(Error::file("create", &link))?;

            let assets = VmAssets::get()?;
            let socket = self.dir.join("files.sock");
            self.start_virtiofsd(&assets, &socket)?;
            self.start_emulator(&assets, files, limits, &socket)
        };
        emulate().map_err(Error::context(format!("power host `{}` on", self.name)))?;
        self.wait_guest_ready()
    }

    /// Starts virtiofsd, which shares this machine's root directory with the guest.
    fn start_virtiofsd(&self, assets: &VmAssets, socket: &Path) -> Result<()> {
        // The socket does not exist on the first boot. If an old one cannot be removed, `bind` below fails.
        let _ = fs::remove_file(socket);
        // The socket listens before virtiofsd starts, so the emulator can connect at once.
        let listener = OwnedFd::from(UnixListener::bind(socket).map_err(Error::file("listen on", socket))?);
        let (_, files) = getrlimit(Resource::RLIMIT_NOFILE)
            .map_err(|why| Error::file("read the limits of", "this process")(why.into()))?;
        let mut virtiofsd = self.emulator_command(assets.unpacked.command(VIRTIOFSD))?;
        virtiofsd
            .arg(format!("--fd={}", listener.as_raw_fd()))
            // virtiofsd keeps a descriptor open for each file that the guest has cached.
            .arg(format!("--rlimit-nofile={}", files.min(1_000_000)))
            .args(["-f", "-o", "source=/", "-o", "sandbox=chroot", "-o", "xattr", "-o", "log_level=warn"])
            // The guest caches programs in its memory; changes on this machine become visible there after half a
            // second.
            .args(["-o", "cache=always", "-o", "timeout=0.5"]);
        // SAFETY: one system call; the descriptor stays open until the child has been created.
        unsafe {
            let fd = BorrowedFd::borrow_raw(listener.as_raw_fd());
            virtiofsd.pre_exec(move || Ok(fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty())).map(drop)?));
        }
        spawn_detached(log_to(&mut virtiofsd, &self.dir.join("files.log"))?)
    }

    fn start_emulator(&self, assets: &VmAssets, files: &Files, limits: Limits, socket: &Path) -> Result<()> {
        let cpus = limits.cpu_milli.div_ceil(1000).max(1);
        let memory = limits.memory_bytes >> 20;
        let [.., a, b] = super::state::host_number(&self.name).unwrap_or_default().to_be_bytes();
        let card = |id: &str, tap: &str, mac: String| {
            // Without a boot ROM, because the machine never boots from the network.
            let card = format!("virtio-net-pci,netdev={id},mac={mac},romfile=");
            let tap = format!("tap,id={id},ifname={tap},script=no,downscript=no");
            ["-netdev".to_owned(), tap, "-device".to_owned(), card]
        };
        let mut qemu = self.emulator_command(assets.qemu(&files.initramfs()))?;
        qemu.args(["-name", &format!("covey-lab-{}", self.name)])
            // With one thread for each emulated CPU the guest sometimes hangs.
            .args(["-M", "pc,memory-backend=memory", "-accel", "tcg,thread=single,tb-size=256"])
            .args(["-smp", &cpus.to_string(), "-m", &format!("{memory}M")])
            .args(["-object", &format!("memory-backend-memfd,id=memory,size={memory}M,share=on")])
            .arg("-append")
            .arg(format!(
                "console=ttyS0 quiet panic=-1 tsc=reliable tsc_early_khz={CLAIMED_TSC_KHZ} random.trust_cpu=on mitigations=off {}={}",
                guest::HOST_DIR_PARAMETER,
                self.dir.display()
            ))
            // `cache=unsafe`: what the guest has written is in the file at once, and what it has not written is lost on
            // power off, as it should be. Flushing would only protect against a power loss of this machine.
            .args(drive(&self.dir.join("disk")))
            .args(["-chardev", &format!("socket,id=files,path={}", socket.display())])
            .args(["-device", &format!("vhost-user-fs-pci,chardev=files,tag={VIRTIOFS_TAG},queue-size=1024")])
            .args(card("lab", network::GUEST_TAP, network::mac(a, b)))
            .args(card(
                "cable",
                network::CONTROL_TAP,
                format!("{}:{a:02x}:{b:02x}", guest::CONTROL_MAC_PREFIX),
            ))
            .args(["-chardev", &format!("file,id=console,path={},append=on", self.console().display())])
            .args(["-serial", "chardev:console"]);
        spawn_detached(log_to(&mut qemu, &self.dir.join("emulator.log"))?)
    }

    /// Builds a copy of `like` that runs in the emulator's namespaces and cgroup.
    fn emulator_command(&self, like: Command) -> Result<Command> {
        let mut command = self.namespaces.command(like.get_program(), Some(EMULATOR_CGROUP))?;
        command.args(like.get_args()).current_dir("/");
        command.envs(like.get_envs().filter_map(|(name, value)| Some((name, value?))));
        Ok(command)
    }

    fn console(&self) -> PathBuf {
        self.dir.join("console.log")
    }

    fn wait_guest_ready(&self) -> Result<()> {
        let what = format!("the virtual machine `{}` answers", self.name);
        wait::until(what, READY_TIMEOUT, POLL_INTERVAL, || {
            if self.cgroups.existing_child(EMULATOR_CGROUP).processes().len() < 2 {
                return Err(self.emulator_ended_error());
            }
            Ok(self.guest_processes().map(drop).map_err(|why| {
                let console = fs::read_to_string(self.console()).unwrap_or_default();
                format!("{why}; its console: {}", tail(&console, LOG_LINES))
            }))
        })
    }

    fn emulator_ended_error(&self) -> Error {
        let read = |name: &str| fs::read_to_string(self.dir.join(name)).unwrap_or_default();
        let console =
            ["files.log", "emulator.log", "console.log"].map(|name| tail(&read(name), LOG_LINES)).join("\n");
        Error::context(format!("power host `{}` on", self.name))(Error::Stopped { console })
    }

    /// Sends a request to the guest, through the host's network namespace.
    pub(super) fn call_guest(&self, request: &Request) -> Result<Response> {
        let call = || guest::call(request).map_err(Error::file("send a request to the guest in", &self.dir));
        self.namespaces.run_in_network(call).map_err(Error::context(format!("reach host `{}`", self.name)))
    }

    /// All processes of the guest that have a command line.
    pub(super) fn guest_processes(&self) -> Result<Vec<(i32, Vec<u8>)>> {
        match self.call_guest(&Request::Processes)? {
            Response::Processes(found) => Ok(found),
            other => Err(self.unexpected_response(&other)),
        }
    }

    /// Starts the agent in the guest, with the arguments and the environment of `like`, a command that was made to be
    /// run through the lab.
    pub(super) fn start_agent_in_guest(&self, agent: &Path, like: &Command) -> Result<()> {
        let args = like.get_args().skip_while(|arg| *arg != "agent").map(OsString::from);
        let argv = std::iter::once(agent.as_os_str().to_owned()).chain(args).collect();
        let env = guest::environment(like);
        match self.call_guest(&Request::Start { argv, env, log: self.agent_log() })? {
            Response::Yes => Ok(()),
            other => Err(self.unexpected_response(&other)),
        }
    }

    /// Tries to connect to a Unix socket of the guest; returns the reason if that fails.
    pub(super) fn probe_guest_socket(&self, socket: &str) -> Result<wait::Polled> {
        match self.call_guest(&Request::Connects { socket: socket.into() })? {
            Response::Yes => Ok(Ok(())),
            Response::No(why) => Ok(Err(why)),
            other => Err(self.unexpected_response(&other)),
        }
    }

    fn unexpected_response(&self, answer: &Response) -> Error {
        let why = match answer {
            Response::No(why) => why.clone(),
            other => format!("unexpected answer {other:?}"),
        };
        Error::context(format!("execute the request on host `{}`", self.name))(why)
    }
}
