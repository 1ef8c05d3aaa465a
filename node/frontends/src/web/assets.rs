//! Serves the style sheet, the script and the icon. They are part of the program.

use std::sync::LazyLock;

use pando_client::page::{PageRequest, PageResponse};

const FILES: [(&str, &str, &str); 3] = [
    ("style.css", "text/css", include_str!("assets/style.css")),
    ("live.js", "text/javascript", include_str!("assets/live.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

static CHECKSUM: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{:08x}",
        FILES
            .iter()
            .fold(0, |sum, (_, _, text)| crc32c::crc32c_append(sum, text.as_bytes()))
    )
});

/// The address of a file. It changes with the content, so browsers may keep the file forever.
pub fn address(name: &str) -> String {
    format!("./{name}?{}", *CHECKSUM)
}

/// The file that the request asks for, if any.
pub fn find(request: &PageRequest) -> Option<PageResponse> {
    let (_, media_type, text) = FILES.into_iter().find(|(name, ..)| *name == request.page)?;
    // During an upgrade, the page may have come from another build.
    let cache = if request.query == *CHECKSUM {
        "max-age=31536000, immutable"
    } else {
        "no-store"
    };
    Some(PageResponse::new(200, media_type, text.into()).with("cache-control", cache))
}
