//! The header by which a load balancer names its client: HAProxy's PROXY protocol, version 2.
//!
//! ```text
//! header := signature (12 bytes), version and command u8, family and transport u8, length u16, body
//! body   := source, destination, source port u16, destination port u16, further fields
//! ```

use std::net::{IpAddr, SocketAddr};

pub const HEAD_BYTES: usize = 16;
/// Cloud balancers add fields of some tens of bytes; a client's certificate takes more.
pub const MAX_BODY_BYTES: usize = 8 * 1024;
pub const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";

/// The balancer's own connection, such as a health check.
const LOCAL: u8 = 0x20;
const PROXIED: u8 = 0x21;
const TCP_4: u8 = 0x11;
const TCP_6: u8 = 0x21;

/// The bytes that follow the head. `None`: it is no head.
pub fn body_bytes(head: &[u8; HEAD_BYTES]) -> Option<usize> {
    let length = usize::from(u16::from_be_bytes([head[14], head[15]]));
    (head.starts_with(SIGNATURE) && matches!(head[12], LOCAL | PROXIED) && length <= MAX_BODY_BYTES)
        .then_some(length)
}

/// `None`: the header names no client, and the connection's own address counts.
pub fn client(head: &[u8; HEAD_BYTES], body: &[u8]) -> Option<SocketAddr> {
    let (address, bytes) = match (head[12], head[13]) {
        (PROXIED, TCP_4) => (IpAddr::from(*body.first_chunk::<4>()?), 4),
        (PROXIED, TCP_6) => (IpAddr::from(*body.first_chunk::<16>()?), 16),
        _ => return None,
    };
    let ports = body.get(2 * bytes..)?.first_chunk::<4>()?;
    Some(SocketAddr::new(address, u16::from_be_bytes([ports[0], ports[1]])))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_client_is_read_whole_or_not_at_all(address: IpAddr, port: u16, more: Vec<u8>, cut in 0..36usize) {
            let (family, octets) = match address {
                IpAddr::V4(four) => (TCP_4, four.octets().to_vec()),
                IpAddr::V6(six) => (TCP_6, six.octets().to_vec()),
            };
            let body = [&octets[..], &vec![9; octets.len()], &port.to_be_bytes(), &[0, 1], &more].concat();
            let head = [&SIGNATURE[..], &[PROXIED, family], &(body.len() as u16).to_be_bytes()].concat();
            let mut head: [u8; HEAD_BYTES] = head.try_into().unwrap();
            prop_assert_eq!(body_bytes(&head), Some(body.len()));
            prop_assert_eq!(client(&head, &body), Some(SocketAddr::new(address, port)));
            prop_assert_eq!(client(&head, &body[..cut % (body.len() - more.len())]), None);
            head[12] = LOCAL;
            prop_assert_eq!((body_bytes(&head), client(&head, &body)), (Some(body.len()), None));
            head[cut % 13] ^= 0x40;
            prop_assert_eq!(body_bytes(&head), None);
        }
    }
}
