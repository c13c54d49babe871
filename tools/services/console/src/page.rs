//! Parts that all pages have in common: URL parameters, paging, errors, headings and the layout.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use askama::Template;
use askama::filters::HtmlSafe;
use corelog_client::admin::ApiError;
use corelog_wire::acl::AclOperation;
use corelog_wire::error_code::ErrorCode;
use http::{StatusCode, Uri};

use crate::format;

/// Rows of a table per page.
pub(crate) const ROWS: usize = 50;

/// The HTML of a page's main element.
pub(crate) type PageResult = Result<Markup, PageError>;

/// HTML that a template or the chart library has produced, and that needs no further escaping.
#[derive(Debug)]
pub(crate) struct Markup(pub(crate) String);

impl Markup {
    pub(crate) fn of(template: &impl Template) -> Self {
        Self(template.render().expect("formatting into a String cannot fail"))
    }
}

impl Display for Markup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl HtmlSafe for Markup {}

/// The reason that a page cannot be shown.
#[derive(Debug, Template)]
#[template(path = "error.html")]
pub(crate) struct PageError {
    pub(crate) status: StatusCode,
    message: String,
}

impl PageError {
    pub(crate) fn new(status: StatusCode, message: impl Display) -> Self {
        Self { status, message: message.to_string() }
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn forbidden(message: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub(crate) fn unavailable(message: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(crate) fn no_response() -> Self {
        Self::unavailable("The broker did not respond. Try again shortly.")
    }

    /// Converts the failure of a request for the whole cluster, which needs `operation` on it.
    pub(crate) fn rejected(error: ApiError, operation: AclOperation) -> Self {
        match error.error {
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Self::needs(operation),
            _ => Self::unavailable(format!("The broker refused the request: {error}.")),
        }
    }

    pub(crate) fn needs(operation: AclOperation) -> Self {
        Self::forbidden(format!("This page needs {operation} on the cluster."))
    }

    /// Converts the error code of a resource, such as `topic orders`.
    pub(crate) fn check(error: ErrorCode, resource: &str) -> Result<(), Self> {
        Err(match error {
            ErrorCode::NONE => return Ok(()),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::GROUP_AUTHORIZATION_FAILED => {
                Self::forbidden(format!("The ACLs deny this access to {resource}."))
            }
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::INVALID_TOPIC_EXCEPTION
            | ErrorCode::GROUP_ID_NOT_FOUND => Self::new(StatusCode::NOT_FOUND, format!("There is no {resource}.")),
            error => Self::unavailable(format!("Cannot access {resource}: {error}.")),
        })
    }
}

/// The path and parameters of a request. An empty parameter counts as absent.
#[derive(Debug)]
pub(crate) struct Query {
    path: String,
    parameters: BTreeMap<String, String>,
}

impl Query {
    pub(crate) fn parse(uri: &Uri) -> Self {
        let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned();
        Self { path: uri.path().to_owned(), parameters: pairs.filter(|(_, value)| !value.is_empty()).collect() }
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Returns a parameter, or the empty string.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.parameters.contains_key(name)
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, PageError> {
        let number = self.parameters.get(name).map(|text| text.trim().parse()).transpose();
        number.map_err(|_| PageError::invalid(format!("The parameter {name} is not a valid number.")))
    }

    /// Parses a parameter that [`format::list`] has written.
    pub(crate) fn numbers(&self, name: &str) -> Result<Vec<i64>, PageError> {
        let numbers = self.text(name).split_terminator('_').map(str::parse).collect::<Result<_, _>>();
        numbers.map_err(|_| PageError::invalid(format!("The parameter {name} is not a list of numbers.")))
    }

    /// Returns whether `value` is the selected option of a [`Choice`], or none is selected.
    pub(crate) fn selects(&self, parameter: &str, value: &str) -> bool {
        !self.has(parameter) || value.eq_ignore_ascii_case(self.text(parameter))
    }

    /// Returns whether `name` contains the parameter `filter`, ignoring case.
    pub(crate) fn matches(&self, name: &str) -> bool {
        !self.has("filter") || name.to_lowercase().contains(&self.text("filter").trim().to_lowercase())
    }

    /// Returns the relative URL of this page with one parameter replaced. An empty value removes it.
    pub(crate) fn with(&self, name: &str, value: impl Display) -> String {
        self.with_all(&[(name, &value.to_string())])
    }

    /// Like [`Self::with`], for several parameters.
    pub(crate) fn with_all(&self, changes: &[(&str, &str)]) -> String {
        let current = self.parameters.iter().map(|(name, value)| (&**name, &**value));
        let others = current.filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        let pairs = others.chain(changes.iter().copied().filter(|(_, value)| !value.is_empty()));
        format!("?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish())
    }

    /// Selects the page of `items` that the parameter `name` gives, counting from 1, and builds its navigation.
    pub(crate) fn paginate<T>(
        &self,
        name: &str,
        rows: usize,
        items: impl Iterator<Item = T> + Clone,
    ) -> Result<(Vec<T>, Markup), PageError> {
        let total = items.clone().count();
        let pages = total.div_ceil(rows).max(1);
        let page = self.number::<usize>(name)?.unwrap_or(1).clamp(1, pages);
        let link = |label, to: usize| (label, (to != page && (1..=pages).contains(&to)).then(|| self.with(name, to)));
        let links = [link("First", 1), link("Previous", page - 1), link("Next", page + 1), link("Last", pages)];
        let skipped = (page - 1) * rows;
        let [first, last, count] = [skipped + 1, total.min(skipped + rows), total].map(format::count);
        let pager = match pages {
            1 => Markup(String::new()),
            _ => Markup::of(&Pager { summary: format!("{first}–{last} of {count}"), links }),
        };
        Ok((items.skip(skipped).take(rows).collect(), pager))
    }
}

/// Navigation through a table. A link without a URL is disabled.
#[derive(Template)]
#[template(path = "pager.html")]
pub(crate) struct Pager {
    pub(crate) summary: String,
    pub(crate) links: [(&'static str, Option<String>); 4],
}

/// A coloured state label.
#[derive(Clone, Template)]
#[template(source = r#"<span class="badge {{ class }}">{{ label }}</span>"#, ext = "html")]
pub(crate) struct Badge {
    class: &'static str,
    pub(crate) label: String,
}

impl HtmlSafe for Badge {}

impl Badge {
    pub(crate) fn good(label: &str) -> Self {
        Self { class: "good", label: label.to_owned() }
    }

    pub(crate) fn active(label: &str) -> Self {
        Self { class: "active", label: label.to_owned() }
    }

    pub(crate) fn neutral(label: &str) -> Self {
        Self { class: "neutral", label: label.to_owned() }
    }

    pub(crate) fn warning(label: &str) -> Self {
        Self { class: "warning", label: label.to_owned() }
    }

    pub(crate) fn bad(label: &str) -> Self {
        Self { class: "bad", label: label.to_owned() }
    }

    /// Returns a number that is lower for a worse state.
    pub(crate) fn rank(&self) -> i64 {
        ["bad", "warning", "good"].into_iter().take_while(|class| *class != self.class).count() as i64
    }
}

/// The title of a page, and the tabs that lead to related pages.
#[derive(Default, Template)]
#[template(path = "heading.html")]
pub(crate) struct Heading {
    pub(crate) title: String,
    pub(crate) badges: Vec<Badge>,
    pub(crate) remark: String,
    /// Labels and URLs.
    pub(crate) tabs: Vec<(&'static str, String)>,
    /// The label of this page's tab.
    pub(crate) current: &'static str,
}

impl HtmlSafe for Heading {}

impl Heading {
    pub(crate) fn new(title: impl Display) -> Self {
        Self { title: title.to_string(), ..Self::default() }
    }
}

/// A drop-down list that narrows a table.
pub(crate) struct Choice {
    pub(crate) parameter: &'static str,
    /// The label of the option that selects everything.
    pub(crate) all: &'static str,
    pub(crate) options: &'static [&'static str],
}

/// A page with one table and its filter.
#[derive(Template)]
#[template(path = "listing.html")]
pub(crate) struct Listing<'a> {
    pub(crate) query: &'a Query,
    pub(crate) heading: Heading,
    /// The field to which the parameter `filter` applies.
    pub(crate) filtered_by: &'static str,
    pub(crate) choice: Option<Choice>,
    pub(crate) remark: &'a str,
    pub(crate) table: Markup,
}

/// The frame around every page.
#[derive(Template)]
#[template(path = "layout.html")]
pub(crate) struct Layout<'a> {
    node_id: i32,
    query: &'a Query,
    section: &'static str,
    pub(crate) has_schemas: bool,
    pub(crate) user: Option<String>,
    pub(crate) warnings: Vec<String>,
    /// The URL that the browser loads after a second.
    pub(crate) next_step: Option<String>,
    body: Markup,
}

impl<'a> Layout<'a> {
    pub(crate) fn new(node_id: i32, query: &'a Query) -> Self {
        let section = match query.path() {
            "/topics" | "/topic" | "/records" | "/search" | "/tail" => "Topics",
            "/configs" | "/groups" if query.has("topic") => "Topics",
            "/groups" | "/group" => "Groups",
            "/clients" => "Clients",
            "/transactions" => "Transactions",
            "/acls" | "/users" | "/quotas" => "Security",
            "/migration" => "Migration",
            "/subjects" | "/subject" => "Schemas",
            _ => "Overview",
        };
        Self {
            node_id,
            query,
            section,
            has_schemas: false,
            user: None,
            warnings: Vec::new(),
            next_step: None,
            body: Markup(String::new()),
        }
    }

    /// Returns the labels and URLs of the main navigation.
    fn sections(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let all = [
            ("Overview", "./"),
            ("Topics", "topics"),
            ("Groups", "groups"),
            ("Clients", "clients"),
            ("Schemas", "subjects"),
            ("Transactions", "transactions"),
            ("Security", "acls"),
            ("Migration", "migration"),
        ];
        all.into_iter().filter(|(label, _)| self.has_schemas || *label != "Schemas")
    }

    /// Returns the status and the complete document.
    pub(crate) fn finish(self, body: PageResult) -> (StatusCode, String) {
        let (status, body) = body.map_or_else(|error| (error.status, Markup::of(&error)), |it| (StatusCode::OK, it));
        (status, Markup::of(&Self { body, ..self }).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(uri: &str) -> Query {
        Query::parse(&uri.parse().unwrap())
    }

    #[test]
    fn pages_are_clamped_and_keep_other_parameters() {
        let page = |uri| query(uri).paginate("page", 10, 0..25).map_err(|error| error.status);
        assert_eq!(page("/?page=0").unwrap().0, Vec::from_iter(0..10));
        let (rows, Markup(pager)) = page("/?page=18446744073709551615&filter=%22a+b").unwrap();
        assert_eq!(rows, Vec::from_iter(20..25));
        assert!(pager.contains("21–25 of 25") && pager.contains("\"?filter=%22a+b&#38;page=2\""), "{pager}");
        assert_eq!(page("/?page=-1").unwrap_err(), StatusCode::BAD_REQUEST);
    }

    #[test]
    fn layout_escapes_users_warnings_and_errors() {
        let query = query("/?a=%22%3E%3Cb%3E");
        let attack = "\"><b>".to_owned();
        let layout = Layout { user: Some(attack.clone()), warnings: vec![attack.clone()], ..Layout::new(1, &query) };
        let (_, html) = layout.finish(Err(PageError::invalid(attack)));
        assert_eq!((html.matches("&#34;&#62;&#60;b&#62;").count(), html.contains("<b>")), (3, false), "{html}");
    }
}
