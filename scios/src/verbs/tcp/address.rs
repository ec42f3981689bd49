//! Parsing, resolving and binding `HOST:PORT` addresses.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use crate::limits::ADDRESS_BYTES_MAX;
use crate::verbs::FabricError;

/// Splits `HOST:PORT` or `[IPV6]:PORT`.
fn split(address: &str) -> Result<(&str, u16), FabricError> {
    let malformed = || FabricError::Address { address: address.into() };
    if address.len() > ADDRESS_BYTES_MAX || !address.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(malformed());
    }
    let (host, port) = address.rsplit_once(':').ok_or_else(malformed)?;
    let port = port.parse().map_err(|_| malformed())?;
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match bracketed {
        Some(host) if host.contains(':') => Ok((host, port)),
        None if !host.is_empty() && !host.contains([':', '[', ']']) => Ok((host, port)),
        _ => Err(malformed()),
    }
}

/// Resolves an address. May block on DNS.
pub(super) fn resolve(address: &str) -> Result<Vec<SocketAddr>, FabricError> {
    let (host, port) = split(address)?;
    let resolved = (host, port)
        .to_socket_addrs()
        .map_err(|source| FabricError::Resolve { address: address.into(), source })?;
    let resolved: Vec<_> = resolved.collect();
    if resolved.is_empty() {
        let source = std::io::Error::new(std::io::ErrorKind::NotFound, "the name has no addresses");
        return Err(FabricError::Resolve { address: address.into(), source });
    }
    Ok(resolved)
}

/// Binds a listener and returns it with the address to advertise. Without a secret, only loopback is allowed.
pub(super) fn listen(address: &str, secret: bool) -> Result<(TcpListener, String), FabricError> {
    let resolved = resolve(address)?;
    if !secret && !resolved.iter().all(|socket| socket.ip().is_loopback()) {
        return Err(FabricError::SecretNeeded { address: address.into() });
    }
    if resolved.iter().any(|socket| socket.ip().is_unspecified()) {
        return Err(FabricError::WildcardAddress { address: address.into() });
    }
    let listen_error = |source| FabricError::Listen { address: address.into(), source };
    let listener = TcpListener::bind(resolved.as_slice()).map_err(listen_error)?;
    let port = listener.local_addr().map_err(listen_error)?.port();
    listener.set_nonblocking(true).map_err(listen_error)?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    Ok((listener, format!("{host}:{port}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_parse_and_invalid_ones_are_rejected() {
        assert_eq!(split("node1.example:7000").unwrap(), ("node1.example", 7000));
        assert_eq!(split("[::1]:7").unwrap(), ("::1", 7));
        for bad in
            ["", ":", "host", "host:", ":1", "host:65536", "host:-1", "::1:7", "[host]:7", "a b:1", "[::1:7"]
        {
            assert!(matches!(split(bad), Err(FabricError::Address { .. })), "{bad:?}");
        }
    }

    #[test]
    fn listening_without_a_secret_requires_loopback() {
        assert!(matches!(listen("0.0.0.0:0", false), Err(FabricError::SecretNeeded { .. })));
        assert!(matches!(listen("[::]:0", false), Err(FabricError::SecretNeeded { .. })));
        // Advertising a wildcard address would make peers connect to themselves.
        assert!(matches!(listen("0.0.0.0:0", true), Err(FabricError::WildcardAddress { .. })));
        let (_listener, address) = listen("127.0.0.1:0", false).unwrap();
        assert!(!address.ends_with(":0"), "{address}");
    }

    #[test]
    fn address_in_use_error_includes_the_address() {
        let (_listener, address) = listen("127.0.0.1:0", false).unwrap();
        let again = listen(&address, false).map(|_| ());
        assert!(matches!(again, Err(FabricError::Listen { address: named, .. }) if named == address));
    }
}
