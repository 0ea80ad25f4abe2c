//! Overload, and isolation between clients.

mod concurrent_clients;
mod connections;
mod isolation;
mod memory;
