//! The kernel's queue of packets that wait for a verdict (NFQUEUE), by its netlink protocol.

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, netlink};
use std::io;
use std::os::fd::OwnedFd;

/// Numbers of netlink and of `linux/netfilter/nfnetlink_queue.h`: the messages, and then the attributes.
const ERROR: u16 = 2;
const PACKET: u16 = 0x300;
const CONFIGURE: u16 = 0x302;
const VERDICT_UP_TO: u16 = 0x303;
const PACKET_HEADER: u16 = 1;
const COMMAND: u16 = 1;
const PARAMETERS: u16 = 2;
const LENGTH: u16 = 3;
const VERDICT: u16 = 2;
/// Of netlink's header and netfilter's together.
const HEADERS: usize = 20;
const LONGEST_QUEUE: u32 = 16_384;

/// Takes queue 0 of this thread's network. The socket does not block.
pub fn bind() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::NETFILTER))?;
    net::sockopt::set_socket_recv_buffer_size_force(&socket, 16 << 20)?;
    let (bind, without_contents) = ([1, 0, 0, 0], [0, 0, 0, 0, 1]);
    send(&socket, CONFIGURE, COMMAND, &bind)?;
    send(&socket, CONFIGURE, PARAMETERS, &without_contents)?;
    send(&socket, CONFIGURE, LENGTH, &LONGEST_QUEUE.to_be_bytes())?;
    Ok(socket)
}

/// The id of the next packet. Ids count upwards. None if a verdict came too late, as for a container that has ended.
pub fn receive(socket: &OwnedFd) -> io::Result<Option<u32>> {
    let mut message = [0; 512];
    let length = rustix::io::read(socket, &mut message)?;
    let has = |at: usize, bytes: &[u8]| message[at..].starts_with(bytes);
    if has(4, &ERROR.to_ne_bytes()) && has(16, &(-Errno::NOENT.raw_os_error()).to_ne_bytes()) {
        return Ok(None);
    }
    let is_packet = has(4, &PACKET.to_ne_bytes()) && has(HEADERS + 2, &PACKET_HEADER.to_ne_bytes());
    match message[HEADERS + 4..].first_chunk().filter(|_| is_packet) {
        Some(id) => Ok(Some(u32::from_be_bytes(*id))),
        None => Err(io::Error::other(format!("the kernel has refused the queue: {:?}", &message[..length]))),
    }
}

/// Lets this packet pass, and all before it.
pub fn accept(socket: &OwnedFd, id: u32) -> io::Result<()> {
    send(socket, VERDICT_UP_TO, VERDICT, &[1, id].map(u32::to_be_bytes).concat())
}

/// Sends a request with one attribute.
fn send(socket: &OwnedFd, kind: u16, attribute: u16, value: &[u8]) -> io::Result<()> {
    let (length, is_request) = (HEADERS + 4 + value.len().next_multiple_of(4), 1);
    let mut message = Vec::from((length as u32).to_ne_bytes());
    message.extend([kind, is_request].map(u16::to_ne_bytes).concat());
    message.resize(HEADERS, 0);
    message.extend([4 + value.len() as u16, attribute].map(u16::to_ne_bytes).concat());
    message.extend(value);
    message.resize(length, 0);
    rustix::io::write(socket, &message)?;
    Ok(())
}
