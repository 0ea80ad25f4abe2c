//! A minimal client for PostgreSQL's extended query protocol: prepared statements with text
//! parameters, and one write per call. It supports only `trust` authentication.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::Outcome;
use crate::documents::Row;

/// Protocol version 3.0, followed by the connection's parameters.
const STARTUP: &[u8] = b"\x00\x03\x00\x00user\x00postgres\x00\x00";

/// The longest message that the client accepts.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The result of a statement.
#[derive(Default)]
pub struct Response {
    pub rows: Vec<Row>,
    /// The number of rows that the statement returned or changed.
    pub count: usize,
}

/// A connection, which runs one statement at a time.
pub struct Connection {
    stream: BufReader<TcpStream>,
    output: Vec<u8>,
    input: Vec<u8>,
}

impl Connection {
    /// Connects to the loopback address, and prepares each statement under its name.
    pub async fn open(port: u16, statements: &[(String, String)]) -> Outcome<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port)).await?;
        socket.set_nodelay(true)?;
        let stream = BufReader::with_capacity(64 << 10, socket);
        let mut connection = Self { stream, output: Vec::new(), input: Vec::new() };

        connection.push(b"", STARTUP)?;
        connection.exchange().await?;

        for (name, sql) in statements {
            // The last two bytes declare no parameter types, so the server infers them.
            connection.push(b"P", format!("{name}\0{sql}\0\0\0").as_bytes())?;
        }
        connection.push(b"S", b"")?;
        connection.exchange().await?;
        Ok(connection)
    }

    /// Runs a prepared statement as its own transaction. Its rows must be a key and a document.
    pub async fn execute(&mut self, name: &str, parameters: &[&str]) -> Outcome<Response> {
        // Bind the unnamed portal. An empty list of formats selects text, for parameters and results.
        let mut bind = format!("\0{name}\0\0\0").into_bytes();
        bind.extend(u16::try_from(parameters.len())?.to_be_bytes());
        for parameter in parameters {
            bind.extend(u32::try_from(parameter.len())?.to_be_bytes());
            bind.extend_from_slice(parameter.as_bytes());
        }
        bind.extend_from_slice(&[0, 0]);

        // Execute the portal without a row limit, and commit with Sync.
        self.push(b"B", &bind)?;
        self.push(b"E", &[0; 5])?;
        self.push(b"S", b"")?;
        self.exchange().await
    }

    /// Queues a message. Only the startup message has an empty tag.
    fn push(&mut self, tag: &[u8], body: &[u8]) -> Outcome<()> {
        self.output.extend_from_slice(tag);
        self.output.extend(u32::try_from(body.len() + 4)?.to_be_bytes());
        self.output.extend_from_slice(body);
        Ok(())
    }

    /// Sends the queued messages, and reads the responses up to ReadyForQuery.
    async fn exchange(&mut self) -> Outcome<Response> {
        self.stream.write_all(&self.output).await?;
        self.output.clear();

        let mut response = Response::default();
        loop {
            let tag = self.stream.read_u8().await?;
            let length = self.stream.read_u32().await? as usize;
            if !(4..=MESSAGE_BYTES_MAX).contains(&length) {
                return Err(format!("PostgreSQL sent a message of {length} bytes").into());
            }
            self.input.resize(length - 4, 0);
            self.stream.read_exact(&mut self.input).await?;

            let body = self.input.as_slice();
            match tag {
                b'Z' => return Ok(response),
                b'D' => response.rows.push(row(body).ok_or("a row is not a key and a document")?),
                b'C' => response.count = count(body).ok_or("a command tag has no row count")?,
                b'R' if body.iter().any(|byte| *byte != 0) => {
                    return Err("PostgreSQL requires a password".into());
                }
                b'E' => {
                    let fields = String::from_utf8_lossy(body).replace('\0', " ");
                    return Err(format!("PostgreSQL returned an error: {fields}").into());
                }
                _ => {}
            }
        }
    }
}

/// Decodes a DataRow with two columns.
fn row(body: &[u8]) -> Option<Row> {
    let columns = body.strip_prefix(b"\x00\x02")?;
    let (key, rest) = column(columns)?;
    let (document, _) = column(rest)?;
    Some((key, document))
}

/// Returns the first column, and the bytes after it.
fn column(bytes: &[u8]) -> Option<(String, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (text, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    Some((std::str::from_utf8(text).ok()?.to_owned(), rest))
}

/// Returns the row count of a command tag such as `INSERT 0 1`.
fn count(body: &[u8]) -> Option<usize> {
    let tag = std::str::from_utf8(body).ok()?.trim_end_matches('\0');
    tag.rsplit(' ').next()?.parse().ok()
}
