//! Plain JSON documents at `/api/v1/json/{key}` and any text at `/api/v1/text/{key}`, for convenient
//! use with curl and jq.
//!
//! PUT stores the body byte for byte, and GET returns it with its version as the ETag. PATCH follows
//! RFC 5789. These routes are not generated, because `google.api.http` cannot pass a body through
//! unchanged. They call the same operations in `kv` as the other routes.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::v1::{
    Consistency, DeleteRequest, GetRequest, PatchRequest, PutRequest, get_response, patch_request,
    put_request,
};
use serde::Serialize;

use crate::Api;
use crate::call::Call;
use crate::kv::validate;
use crate::rest::conditions::entity_tag;
use crate::rest::decode::errors;
use crate::rest::paths::{self, BodyFormat};
use crate::rest::transcode::to_json;
use crate::rest::{Body, BufferedRequest, error_response, fields, json_response};

/// The `Accept-Patch` header: the media types of JSON Merge Patch and JSON Patch.
const PATCH_TYPES: &str = "application/merge-patch+json, application/json-patch+json";

impl Api {
    /// Serves a request for the value at `key`. Returns `None` if `format` does not support the method.
    pub(super) async fn document(
        &self,
        request: &BufferedRequest<'_>,
        key: String,
        format: BodyFormat,
        query: &str,
    ) -> Option<Result<Response<Body>>> {
        let call = request.call(self);
        let body = request.content.clone();
        match request.method {
            Method::GET => Some(self.get_document(key, format, query, call).await),
            Method::PUT => Some(self.put_document(key, format, query, body, call).await),
            // Boxed, so that the futures of the other methods stay small.
            Method::PATCH if format == BodyFormat::Json => {
                Some(Box::pin(self.patch_document(key, query, request.headers, body, call)).await)
            }
            Method::DELETE => Some(self.delete_document(key, query, call).await),
            _ => None,
        }
    }

    async fn put_document(
        &self,
        key: String,
        format: BodyFormat,
        query: &str,
        body: Bytes,
        call: Call,
    ) -> Result<Response<Body>> {
        let parameters = Parameters::parse(
            query,
            &["ttl", "keepTtl", "lease", "ifVersion", "ifExists", "requestId", "comment"],
        )?;
        // As in imports, text that is valid JSON becomes a document. It reads back the same either way.
        let content = if format == BodyFormat::Json || validate::is_json(&body) {
            let text = String::from_utf8(body.into())
                .map_err(|_| Error::new(Reason::InvalidJson, "the document is not UTF-8"))?;
            put_request::Content::Value(text)
        } else {
            put_request::Content::Raw(body)
        };

        let request = PutRequest {
            key,
            ttl: parameters.number("ttl", Reason::InvalidTtl)?,
            if_version: parameters.number("ifVersion", Reason::InvalidVersion)?,
            request_id: parameters.text("requestId"),
            comment: parameters.text("comment"),
            keep_ttl: parameters.flag("keepTtl")?,
            lease: parameters.number("lease", Reason::InvalidRequest)?,
            if_exists: parameters.flag("ifExists")?,
            content: Some(content),
        };
        answer(&self.put(request, call).await.map_err(validate::of_document)?)
    }

    async fn patch_document(
        &self,
        key: String,
        query: &str,
        headers: &HeaderMap,
        body: Bytes,
        call: Call,
    ) -> Result<Response<Body>> {
        let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = content_type.and_then(|text| text.split(';').next()).unwrap_or_default();
        let text = String::from_utf8(body.into())
            .map_err(|_| Error::new(Reason::InvalidPatch, "the patch is not UTF-8"))?;
        let patch = match media_type.trim().to_ascii_lowercase().as_str() {
            "application/merge-patch+json" => patch_request::Patch::Merge(text),
            "application/json-patch+json" => patch_request::Patch::JsonPatch(text),
            _ => return Ok(unsupported_patch(media_type)),
        };

        let parameters =
            Parameters::parse(query, &["create", "ifVersion", "requestId", "comment"])?;
        let request = PatchRequest {
            key,
            patch: Some(patch),
            create: parameters.flag("create")?,
            if_version: parameters.number("ifVersion", Reason::InvalidVersion)?,
            request_id: parameters.text("requestId"),
            comment: parameters.text("comment"),
        };

        let patched = self.patch(request, call).await.map_err(validate::of_document)?;
        let mut response = answer(&patched)?;
        response.headers_mut().insert(header::ETAG, entity_tag(patched.version));
        Ok(response)
    }

    async fn get_document(
        &self,
        key: String,
        format: BodyFormat,
        query: &str,
        call: Call,
    ) -> Result<Response<Body>> {
        let parameters = Parameters::parse(query, &["consistency", "pointer"])?;
        let (consistency, pointer) = (parameters.consistency()?, parameters.text("pointer"));
        let found = self.get(GetRequest { key, consistency, pointer }, call).await?;

        let mut response = match (format, found.content) {
            (BodyFormat::Json, Some(get_response::Content::Value(text))) => {
                json_response(StatusCode::OK, text.into_bytes())
            }
            (BodyFormat::Text, Some(get_response::Content::Value(text))) => {
                text_response(text.into())
            }
            (BodyFormat::Text, Some(get_response::Content::Raw(bytes)))
                if str::from_utf8(&bytes).is_ok() =>
            {
                text_response(bytes)
            }
            (BodyFormat::Json, _) => {
                let message = "the key holds raw bytes, not a JSON document; read it at /api/v1/kv/{key}, or as text at /api/v1/text/{key}";
                return Err(Error::new(Reason::InvalidValue, message));
            }
            (BodyFormat::Text, _) => {
                let message =
                    "the key holds raw bytes that are not UTF-8; read it at /api/v1/kv/{key}";
                return Err(Error::new(Reason::InvalidValue, message));
            }
        };
        response.headers_mut().insert(header::ETAG, entity_tag(found.version));
        Ok(response)
    }

    async fn delete_document(
        &self,
        key: String,
        query: &str,
        call: Call,
    ) -> Result<Response<Body>> {
        let parameters = Parameters::parse(query, &["ifVersion", "requestId", "comment"])?;
        let request = DeleteRequest {
            key,
            if_version: parameters.number("ifVersion", Reason::InvalidVersion)?,
            request_id: parameters.text("requestId"),
            comment: parameters.text("comment"),
        };
        answer(&self.delete(request, call).await?)
    }
}

/// Builds the 415 response for a patch of an unknown `media_type`.
fn unsupported_patch(media_type: &str) -> Response<Body> {
    let message =
        format!("the Content-Type of the patch is {media_type:?}; it must be one of {PATCH_TYPES}");
    let mut response = error_response(&Error::new(Reason::InvalidRequest, message));
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response.headers_mut().insert("accept-patch", HeaderValue::from_static(PATCH_TYPES));
    response
}

fn text_response(text: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    // Stored text must never run as a page or a script in the console's origin.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn answer(message: &impl Serialize) -> Result<Response<Body>> {
    Ok(json_response(StatusCode::OK, to_json(message)?))
}

/// Query parameters, without duplicates.
struct Parameters(Vec<(&'static str, String)>);

impl Parameters {
    /// Parses `query`. Rejects names that are not in `allowed`, accepting both lowerCamelCase and
    /// snake_case.
    fn parse(query: &str, allowed: &[&'static str]) -> Result<Self> {
        let mut found: Vec<(&'static str, String)> = Vec::new();
        for (name, value) in fields::pairs(query) {
            // Form encoders write a space as `+`. A request id keeps its `+`, so that a retry has
            // the same id on nodes of every release.
            let spaced = matches!(name, "pointer" | "comment").then(|| value.replace('+', " "));
            let decoded =
                paths::decode(name).zip(paths::decode(spaced.as_deref().unwrap_or(value)));
            let (name, value) = decoded.ok_or_else(|| errors::undecodable(name, value))?;

            let Some(&name) = allowed.iter().find(|known| fields::is_same_name(known, &name))
            else {
                let message = format!(
                    "there is no parameter {name:?} here; the allowed parameters are {}",
                    allowed.join(", ")
                );
                return Err(Error::new(Reason::UnknownField, message).with("field", name));
            };
            if found.iter().any(|(other, _)| *other == name) {
                let message = format!("the parameter {name} is given more than once");
                return Err(Error::new(Reason::InvalidRequest, message).with("field", name));
            }
            found.push((name, value.into_owned()));
        }
        Ok(Self(found))
    }

    fn text(&self, name: &str) -> Option<String> {
        self.0.iter().find(|(other, _)| *other == name).map(|(_, value)| value.clone())
    }

    fn flag(&self, name: &'static str) -> Result<bool> {
        let Some(text) = self.text(name) else { return Ok(false) };
        text.parse().map_err(|_| {
            let message = format!("{name} is {text:?}; it must be true or false");
            Error::new(Reason::InvalidRequest, message).with("field", name)
        })
    }

    fn number<T: std::str::FromStr>(
        &self,
        name: &'static str,
        reason: Reason,
    ) -> Result<Option<T>> {
        let Some(text) = self.text(name) else { return Ok(None) };
        fields::parse_integer(&text).map(Some).ok_or_else(|| {
            let allowed = match name {
                "ttl" => errors::allowed_ttl(&text),
                _ => format!("a whole number from 0 to {}", u64::MAX),
            };
            let message = format!("{name} is {text:?}; it must be {allowed}");
            Error::new(reason, message).with("field", name)
        })
    }

    fn consistency(&self) -> Result<i32> {
        let Some(text) = self.text("consistency") else { return Ok(0) };
        Consistency::from_str_name(&fields::enum_name("consistency", &text))
            .map(i32::from)
            .ok_or_else(|| {
                let message = format!("consistency {text:?} does not exist; use CONSISTENCY_LINEARIZABLE, CONSISTENCY_SNAPSHOT or CONSISTENCY_STALE");
                Error::new(Reason::InvalidConsistency, message)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistency_may_be_a_short_name_in_lower_case() {
        let parsed = Parameters::parse("consistency=stale", &["consistency"]).expect("legal");
        assert_eq!(parsed.consistency().expect("a level"), i32::from(Consistency::Stale));
    }

    #[test]
    fn parameters_are_strict() {
        let allowed = ["ttl", "ifVersion"];
        let parsed = Parameters::parse("ttl=60&if_version=%37", &allowed).expect("legal");
        assert_eq!(parsed.number::<u32>("ttl", Reason::InvalidTtl).expect("a number"), Some(60));
        assert_eq!(
            parsed.number::<u64>("ifVersion", Reason::InvalidVersion).expect("a number"),
            Some(7)
        );
        for (query, reason) in [
            ("ttl=1&ttl=2", Reason::InvalidRequest),
            ("expires=1", Reason::UnknownField),
            ("ttl=%zz", Reason::InvalidRequest),
        ] {
            assert_eq!(
                Parameters::parse(query, &allowed).err().map(|error| error.reason()),
                Some(reason),
                "{query}"
            );
        }
        let fraction = Parameters::parse("ttl=1.5", &allowed).expect("a text");
        assert!(fraction.number::<u32>("ttl", Reason::InvalidTtl).is_err());
        let whole = Parameters::parse("ttl=6e1", &allowed).expect("a text");
        assert_eq!(whole.number::<u32>("ttl", Reason::InvalidTtl).expect("a number"), Some(60));
    }
}
