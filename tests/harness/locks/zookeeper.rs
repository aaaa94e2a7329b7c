//! Real members of ZooKeeper on loopback, which reach each other through forwarders, and kazoo as a client.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use super::{Service, as_nobody, folder};
use crate::harness::backends::{free_port, installed, python_with};
use crate::harness::etcd::{Forwarder, Mode, wait_for};
use crate::harness::poll::{START_MAX, poll};
use crate::harness::ports::incoming;

pub struct Zookeeper {
    pub members: Vec<Service>,
    /// The forwarders, each with the two members that it is between.
    wires: Vec<([usize; 2], Forwarder)>,
}

impl Zookeeper {
    /// `settings` are lines of `zoo.cfg`. One voter alone runs standalone. The observers are the last members.
    pub fn start(voters: usize, observers: usize, settings: &str) -> Zookeeper {
        let count = voters + observers;
        let own: Vec<[u16; 2]> = (0..count).map(|_| [free_port(), free_port()]).collect();
        // The ports for the quorum and for elections, as each member sees those of each member.
        let mut seen = vec![own.clone(); count];
        let fast_paths: Vec<[u16; 2]> = own
            .iter()
            .map(|[quorum, election]| [patient(*quorum), *election])
            .collect();
        let mut wires = Vec::new();
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            for kind in (0..2).filter(|_| from != to) {
                let wire = Forwarder::before(fast_paths[to][kind]);
                seen[from][to][kind] = port_of(&wire);
                wires.push(([from, to], wire));
            }
        }
        for (low, high) in (0..count).flat_map(|high| (0..high).map(move |low| (low, high))) {
            seen[low][high][1] = redirect_call_back(seen[low][high][1], seen[high][low][1]);
        }
        let members = seen.iter().enumerate().map(|(me, ports)| {
            let servers = ports.iter().enumerate().map(|(n, [quorum, election])| {
                let role = if n < voters { "participant" } else { "observer" };
                format!("server.{n}=127.0.0.1:{quorum}:{election}:{role}\n")
            });
            let servers: String = servers.filter(|_| count > 1).collect();
            member(me, &format!("{servers}{settings}"))
        });
        let members = members.collect();
        let zookeeper = Zookeeper { members, wires };
        zookeeper.wait_until_ready();
        zookeeper
    }

    pub fn wait_until_ready(&self) {
        poll("ZooKeeper's members", START_MAX, || {
            std::thread::sleep(Duration::from_millis(100));
            (0..self.members.len()).try_for_each(|n| self.mode(n).map(drop))
        });
    }

    /// The first member that is a `leader`, a `follower` or an `observer`.
    pub fn find(&self, mode: &str) -> usize {
        wait_for(mode, || {
            (0..self.members.len()).find(|n| self.mode(*n).as_deref() == Some(mode))
        })
    }

    /// `None` unless the member serves all clients.
    fn mode(&self, n: usize) -> Option<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.members[n].port)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        stream.write_all(b"srvr").ok()?;
        let text = io::read_to_string(stream).ok()?;
        let mode = text.lines().find_map(|line| line.strip_prefix("Mode: "));
        mode.filter(|mode| *mode != "read-only").map(str::to_owned)
    }

    /// `HOST:PORT,…` of these members.
    pub fn hosts(&self, members: &[usize]) -> String {
        let host = |n: &usize| format!("127.0.0.1:{}", self.members[*n].port);
        members.iter().map(host).collect::<Vec<_>>().join(",")
    }

    /// Sets all forwarders between this member and the others.
    pub fn set_wires(&self, member: usize, mode: Mode) {
        let wires = self.wires.iter().filter(|(ends, _)| ends.contains(&member));
        wires.for_each(|(_, wire)| wire.set(mode));
    }
}

fn member(id: usize, settings: &str) -> Service {
    let (folder, port) = (folder(), free_port());
    let config = folder.path().join("zoo.cfg");
    let text = format!(
        "dataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n\
         maxClientCnxns=0\npreAllocSize=256\nforceSync=no\n{settings}",
        folder.path().display()
    );
    fs::write(&config, text).unwrap();
    fs::write(folder.path().join("myid"), id.to_string()).unwrap();
    let is_read_only = settings.contains("readonlymode.enabled=true");
    Service::start(folder, port, move || {
        let mut server = as_nobody("/usr/bin/java");
        server
            .args(SMALL_JVM)
            .arg(format!("-Dreadonlymode.enabled={is_read_only}"))
            // Up to Java 17, the locale decides how the server reads a password, and a container has none.
            .arg("-Dfile.encoding=UTF-8")
            .args(["-cp", installed("/usr/share/java/zookeeper.jar")])
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(&config);
        server
    })
}

/// In an election, a member with a lower id only tells the other one where to call back. This puts the port of
/// a forwarder into that message. Returns the port that takes the message.
fn redirect_call_back(to: u16, back: u16) -> u16 {
    serve(move |mut caller| {
        let (mut version_and_id, address) = ([0; 16], format!("127.0.0.1:{back}"));
        caller.read_exact(&mut version_and_id)?;
        let length = u32::try_from(address.len()).unwrap().to_be_bytes();
        let message = [&version_and_id[..], &length, address.as_bytes()].concat();
        TcpStream::connect(("127.0.0.1", to))?.write_all(&message)
    })
}

/// A follower tries again if a new leader doesn't listen yet, but not if a forwarder accepts and closes. So this
/// tries again in its place. Returns the port that leads to `to`.
fn patient(to: u16) -> u16 {
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let _has_ended = to.set_nodelay(true).and_then(|()| io::copy(&mut from, &mut to));
        to.shutdown(Shutdown::Both)
    };
    serve(move |follower| {
        let leader = (0..80).find_map(|_| {
            let leader = TcpStream::connect(("127.0.0.1", to));
            leader
                .inspect_err(|_| std::thread::sleep(Duration::from_millis(50)))
                .ok()
        });
        let leader = leader.ok_or(io::ErrorKind::ConnectionRefused)?;
        std::thread::scope(|scope| {
            scope.spawn(|| copy(&leader, &follower));
            copy(&follower, &leader)
        })
    })
}

/// Gives each connection to a thread of its own. Returns the port.
fn serve(handle: impl Fn(TcpStream) -> io::Result<()> + Copy + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let callers = incoming(listener);
    std::thread::spawn(move || {
        for caller in callers {
            std::thread::spawn(move || handle(caller));
        }
    });
    port
}

pub fn port_of(forwarder: &Forwarder) -> u16 {
    forwarder.endpoint().rsplit(':').next().unwrap().parse().unwrap()
}

/// A client that answers each line with a line. It is killed when it is dropped.
pub struct ZookeeperClient(Child, BufReader<ChildStdout>);

impl ZookeeperClient {
    /// A line is a Python expression: see `kazoo_client.py`.
    pub fn kazoo(hosts: &str) -> ZookeeperClient {
        let mut python = Command::new(python_with(&["kazoo"]));
        ZookeeperClient::start(python.args(["-uc", include_str!("kazoo_client.py"), hosts]))
    }

    /// A line is `RECIPE PATH`: see `Recipes.java`.
    pub fn curator(hosts: &str) -> ZookeeperClient {
        let jars = [
            installed("/usr/share/java/curator-recipes.jar"),
            installed("/usr/share/java/zookeeper-recipes-lock.jar"),
            installed("/usr/share/java/zookeeper-recipes-election.jar"),
        ];
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/harness/locks/Recipes.java");
        let mut java = Command::new(installed("java"));
        java.stderr(Stdio::null())
            .args(SMALL_JVM)
            .args(["-cp", &jars.join(":"), source, hosts]);
        ZookeeperClient::start(&mut java)
    }

    fn start(command: &mut Command) -> ZookeeperClient {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let responses = BufReader::new(child.stdout.take().unwrap());
        ZookeeperClient(child, responses)
    }

    #[track_caller]
    pub fn ask(&mut self, line: &str) -> String {
        writeln!(self.0.stdin.as_mut().unwrap(), "{line}").unwrap();
        let mut response = String::new();
        self.1.read_line(&mut response).unwrap();
        assert!(response.ends_with('\n'), "the client has ended at {line}");
        response.trim().to_owned()
    }
}

impl Drop for ZookeeperClient {
    fn drop(&mut self) {
        let _has_ended = self.0.kill();
        self.0.wait().unwrap();
    }
}

pub const SMALL_JVM: [&str; 5] = [
    "-Xmx128m",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-Xshare:auto",
];
