//! The web console's page and files, and the trace that its timeline polls.

use super::prelude::*;
use crate::console;
use synod_api::errors::NO_ROUTE;

pub(super) async fn page() -> Response {
    console::response("index.html", console::PAGE)
}

pub(super) async fn file(name: Result<Path<String>, PathRejection>) -> Result<Response, Problem> {
    let file = name.ok().and_then(|Path(name)| console::file(&name));
    file.ok_or_else(|| {
        Problem::of(&NO_ROUTE).detail("The console has no such file. Open / instead.")
    })
}

pub(super) async fn trace(Node(node): Node, uri: Uri) -> Result<Json<types::TracePage>, Problem> {
    let after = Parameters::of(&uri)?.single("after", synod_input::integer)?;
    Ok(Json(node.metrics.trace.read(after)))
}
