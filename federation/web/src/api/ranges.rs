//! Requests for a part of a download (RFC 9110, section 14).

use std::ops::Range;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;

use crate::error::{ApiError, ApiResult};

/// The whole content of a download.
pub(super) struct Representation {
    pub(super) bytes: u64,
    /// A strong entity tag, with its quotes.
    pub(super) tag: String,
}

impl Representation {
    /// None for the whole. That is also the answer to several ranges, and to a changed content.
    pub(super) fn requested_part(&self, request: &HeaderMap) -> ApiResult<Option<Range<u64>>> {
        if request.get(header::IF_RANGE).is_some_and(|known| known != self.tag.as_str()) {
            return Ok(None);
        }
        let range = request.get(header::RANGE).and_then(|text| self.parse(text.to_str().ok()?));
        if range.as_ref().is_some_and(Range::is_empty) {
            let message = format!("the range begins after the end, at {} bytes", self.bytes);
            return Err(ApiError::invalid(message).with_status(StatusCode::RANGE_NOT_SATISFIABLE));
        }
        Ok(range)
    }

    fn parse(&self, text: &str) -> Option<Range<u64>> {
        match text.strip_prefix("bytes=")?.trim().split_once('-')? {
            ("", count) => Some(self.bytes.saturating_sub(count.parse().ok()?)..self.bytes),
            (first, "") => Some(first.parse().ok()?..self.bytes),
            (first, last) => Some(
                first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(self.bytes),
            ),
        }
    }

    pub(super) fn describe(&self, response: &mut Response, part: Option<Range<u64>>) {
        let headers = response.headers_mut();
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers.extend(self.tag.parse().map(|tag| (header::ETAG, tag)));
        headers.insert(header::CONTENT_LENGTH, self.bytes.into());
        let Some(Range { start, end }) = part else { return };
        headers.insert(header::CONTENT_LENGTH, (end - start).into());
        let range = format!("bytes {start}-{}/{}", end - 1, self.bytes);
        headers.extend(range.parse().map(|range| (header::CONTENT_RANGE, range)));
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(range: &str, tag: &str) -> Option<Option<Range<u64>>> {
        let lines = [(header::RANGE, range), (header::IF_RANGE, tag)];
        let headers = HeaderMap::from_iter(lines.map(|(name, text)| (name, text.parse().unwrap())));
        Representation { bytes: 10, tag: "a".into() }.requested_part(&headers).ok()
    }

    #[test]
    fn one_range_of_the_same_content_is_served() {
        assert_eq!(part("bytes=4-", "a"), Some(Some(4..10)));
        assert_eq!(part("bytes=4-99", "a"), Some(Some(4..10)));
        assert_eq!(part("bytes=-3", "a"), Some(Some(7..10)));
        assert_eq!(part("bytes=4-", "b"), Some(None));
        assert_eq!(part("bytes=0-1,4-5", "a"), Some(None));
        assert_eq!(part("bytes=10-", "a"), None);
    }
}
