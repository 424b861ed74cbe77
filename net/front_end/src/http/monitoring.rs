//! The resources for operators: the page, `/openapi.json`, `/status`, `/metrics`, `/livez` and `/readyz`.

use coronet_wire::report::{HEALTHY, ReportKind};

use super::framing::Head;
use super::host::check_host;
use super::refusal::Refusal;
use super::request::split_target;
use super::response::{JSON_CONTENT_TYPE, ResponseOptions, ResponseWriter};

const PAGE: &str = include_str!("page.html");
const DESCRIPTION: &str = include_str!("../../../../docs/openapi.json");
/// The page shows keys that any client can choose; it may load nothing from elsewhere.
const PAGE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src \
                           'unsafe-inline'; connect-src 'self'; img-src data:";
const TEXT_CONTENT_TYPE: &str = "text/plain; charset=utf-8";
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Page,
    Description,
    Report(ReportKind),
}

/// The monitoring resource that a request addresses; `None` for any other resource.
pub(super) fn decode_resource(head: &Head<'_>) -> Result<Option<Resource>, Refusal> {
    if head.target.starts_with("/kv/") {
        return Ok(None);
    }
    let resource = match split_target(head.target).0 {
        "/" => Resource::Page,
        "/openapi.json" => Resource::Description,
        "/livez" => Resource::Report(ReportKind::Liveness),
        "/readyz" => Resource::Report(ReportKind::Readiness),
        "/status" => Resource::Report(ReportKind::Status),
        "/metrics" => Resource::Report(ReportKind::Metrics),
        _ => return Ok(None),
    };
    // Load balancers send any host name, and health checks reveal no keys.
    if !matches!(resource, Resource::Report(ReportKind::Liveness | ReportKind::Readiness)) {
        check_host(head)?;
    }
    match head.method {
        "GET" | "HEAD" => Ok(Some(resource)),
        _ => Err(Refusal::method("GET, HEAD")),
    }
}

pub(super) fn write_page(out: &mut Vec<u8>, options: ResponseOptions<'_>) {
    let mut response = ResponseWriter::start(out, 200, "text/html; charset=utf-8", options);
    response.start_header("Content-Security-Policy").extend_from_slice(PAGE_POLICY.as_bytes());
    response.finish(|body| body.extend_from_slice(PAGE.as_bytes()));
}

pub(super) fn write_description(out: &mut Vec<u8>, options: ResponseOptions<'_>) {
    let response = ResponseWriter::start(out, 200, JSON_CONTENT_TYPE, options);
    response.finish(|body| body.extend_from_slice(DESCRIPTION.as_bytes()));
}

pub(super) fn write_report(
    out: &mut Vec<u8>,
    kind: ReportKind,
    report: &[u8],
    options: ResponseOptions<'_>,
) {
    let (status, content_type) = match kind {
        ReportKind::Liveness | ReportKind::Readiness if report == HEALTHY.as_bytes() => {
            (200, TEXT_CONTENT_TYPE)
        }
        ReportKind::Liveness | ReportKind::Readiness => (503, TEXT_CONTENT_TYPE),
        ReportKind::Status | ReportKind::Settings => (200, JSON_CONTENT_TYPE),
        ReportKind::Metrics => (200, PROMETHEUS_CONTENT_TYPE),
    };
    ResponseWriter::start(out, status, content_type, options).finish(|body| {
        body.extend_from_slice(report);
        if !report.ends_with(b"\n") {
            body.push(b'\n');
        }
    });
}
