//! Serves the web console from the files of `console/dist`, which are embedded in the binary.
//!
//! Files are served compressed and revalidated by ETag. The content security policy forbids loading
//! resources from other origins and embedding the console in a frame. The files need no credential,
//! so they must not contain anything about the node or its data.

use std::io::Write as _;
use std::sync::LazyLock;

use axum::Router;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use kvstore_db::tasks::spawn_blocking;
use tokio::sync::Mutex;

/// The console's content security policy.
const POLICY: &str = "default-src 'self'; frame-ancestors 'none'; base-uri 'none'";

/// The console's files, as tuples of URL path, content type and content.
const FILES: [(&str, &str, &[u8]); 7] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../../../console/dist/index.html")),
    ("/app.js", "text/javascript; charset=utf-8", include_bytes!("../../../console/dist/app.js")),
    (
        "/pages.js",
        "text/javascript; charset=utf-8",
        include_bytes!("../../../console/dist/pages.js"),
    ),
    (
        "/editor.js",
        "text/javascript; charset=utf-8",
        include_bytes!("../../../console/dist/editor.js"),
    ),
    ("/style.css", "text/css; charset=utf-8", include_bytes!("../../../console/dist/style.css")),
    ("/icon.svg", "image/svg+xml", include_bytes!("../../../console/dist/icon.svg")),
    (
        "/licences.txt",
        "text/plain; charset=utf-8",
        include_bytes!("../../../console/dist/licences.txt"),
    ),
];

/// A file in plain and gzip form.
struct File {
    content_type: HeaderValue,
    tag: HeaderValue,
    plain: &'static [u8],
    /// Locked during compression, so that concurrent requests occupy only one thread.
    compressed: Mutex<Option<Bytes>>,
}

impl File {
    /// Returns the gzip form, or `None` if the runtime is stopping. The first call compresses the
    /// file on a blocking thread, because a large script takes tens of milliseconds.
    async fn gzip(&'static self) -> Option<Bytes> {
        let mut cached = self.compressed.lock().await;
        if let Some(compressed) = &*cached {
            return Some(compressed.clone());
        }
        let compress = move || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
            let compressed = encoder.write_all(self.plain).and_then(|()| encoder.finish());
            let compressed = compressed.expect("writing to a Vec cannot fail");
            cached.insert(compressed.into()).clone()
        };
        spawn_blocking(compress).await.ok()
    }
}

static SERVED: LazyLock<Vec<File>> = LazyLock::new(|| {
    let file = |(_, content_type, plain): (_, &'static str, &'static [u8])| {
        let tag = format!("W/\"{:016x}\"", xxhash_rust::xxh64::xxh64(plain, 0));
        File {
            content_type: HeaderValue::from_static(content_type),
            tag: HeaderValue::from_str(&tag).expect("it has hexadecimal digits"),
            plain,
            compressed: Mutex::default(),
        }
    };
    FILES.into_iter().map(file).collect()
});

/// True if `path` is a console file.
pub(crate) fn has(path: &str) -> bool {
    FILES.iter().any(|(file, ..)| *file == path)
}

/// Returns the console's routes.
pub(crate) fn routes() -> Router {
    FILES.iter().enumerate().fold(Router::new(), |router, (number, (path, ..))| {
        router.route(
            path,
            get(async move |headers: HeaderMap| serve(&SERVED[number], &headers).await),
        )
    })
}

async fn serve(file: &'static File, request: &HeaderMap) -> Response {
    let names = |name: HeaderName, wanted: &str| {
        let mut lines = request.get_all(name).iter().filter_map(|line| line.to_str().ok());
        lines.any(|line| line.split(',').any(|word| word.trim().split(';').next() == Some(wanted)))
    };

    let headers = [
        (header::ETAG, file.tag.clone()),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (header::VARY, HeaderValue::from_static("accept-encoding")),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    ];
    if names(header::IF_NONE_MATCH, file.tag.to_str().unwrap_or_default()) {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }

    let content_type = [(header::CONTENT_TYPE, file.content_type.clone())];
    if names(header::ACCEPT_ENCODING, "gzip")
        && let Some(compressed) = file.gzip().await
    {
        let encoding = [(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))];
        return (headers, content_type, encoding, compressed).into_response();
    }
    (headers, content_type, file.plain).into_response()
}
