//! Matches request paths against Spin's routes: literal segments, `:name`, and a trailing `/...`.

use crate::{Application, Route};

const WILDCARD: &str = "...";

/// The public routes of an application, the most specific first.
pub struct Routes {
    routes: Vec<Entry>,
}

struct Entry {
    trigger: usize,
    raw: String,
    with_base: String,
}

/// The route that a path belongs to.
#[derive(Debug, PartialEq, Eq)]
pub struct Match<'a> {
    /// The position in [`Application::triggers`].
    pub trigger: usize,
    /// The route as the manifest has it.
    pub route: &'a str,
    /// The same with the application's base path.
    pub route_with_base: &'a str,
    /// What the trailing wildcard matched, with its leading slash; empty if nothing.
    pub path_info: &'a str,
    /// The segments that `:name` matched.
    pub parameters: Vec<(&'a str, &'a str)>,
}

fn segments(route: &str) -> impl Iterator<Item = &str> {
    route.split('/').filter(|segment| !segment.is_empty())
}

fn is_wildcard(segment: &str) -> bool {
    segment == WILDCARD || segment == "*"
}

/// Checks the syntax of a route.
pub(crate) fn check(route: &str) -> Result<(), String> {
    if segments(route).skip_while(|segment| !is_wildcard(segment)).nth(1).is_some() {
        return Err(format!("route {route:?}: \"...\" is allowed only at the end"));
    }
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    };
    match segments(route).filter_map(|segment| segment.strip_prefix(':')).all(is_name) {
        true => Ok(()),
        false => Err(format!("route {route:?}: a parameter needs a name of letters, digits, '_' and '-'")),
    }
}

impl Routes {
    /// Collects the routes. Of two equal ones, the later wins.
    pub fn new(application: &Application) -> Self {
        let triggers = application.triggers.iter().enumerate().rev();
        let public = triggers.filter_map(|(trigger, it)| match &it.trigger_config.route {
            Some(Route::Path(raw)) => {
                let with_base = format!("{}/{}", application.base(), raw.trim_start_matches('/'));
                Some(Entry { trigger, raw: raw.clone(), with_base })
            }
            _ => None,
        });
        let mut routes: Vec<Entry> = public.collect();
        let rank = |segment: &str| if is_wildcard(segment) { 2 } else { u8::from(segment.starts_with(':')) };
        routes.sort_by_cached_key(|entry| segments(&entry.with_base).map(rank).collect::<Vec<_>>());
        Self { routes }
    }

    /// The most specific route for a path.
    pub fn find<'a>(&'a self, path: &'a str) -> Option<Match<'a>> {
        self.routes.iter().find_map(|entry| entry.matches(path))
    }
}

impl Entry {
    fn matches<'a>(&'a self, path: &'a str) -> Option<Match<'a>> {
        let (mut rest, mut parameters, mut has_wildcard) = (path, Vec::new(), false);
        for expected in segments(&self.with_base) {
            has_wildcard = is_wildcard(expected);
            if has_wildcard {
                break;
            }
            let tail = rest.strip_prefix('/')?;
            let (segment, after) = tail.split_at(tail.find('/').unwrap_or(tail.len()));
            match expected.strip_prefix(':') {
                Some(name) if !segment.is_empty() => parameters.push((name, segment)),
                None if segment == expected => {}
                _ => return None,
            }
            rest = after;
        }
        let path_info = if has_wildcard { rest } else { matches!(rest, "" | "/").then_some("")? };
        let (route, route_with_base) = (self.raw.as_str(), self.with_base.as_str());
        Some(Match { trigger: self.trigger, route, route_with_base, path_info, parameters })
    }
}

impl Match<'_> {
    /// The route without its trailing wildcard.
    pub fn prefix(&self) -> &str {
        self.route.strip_suffix("/...").or_else(|| self.route.strip_suffix("/*")).unwrap_or(self.route)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn routes(base: &str, routes: &[&str]) -> Routes {
        let trigger = |route| json!({"id": "", "trigger_type": "http", "trigger_config": {"route": route}});
        let triggers: Vec<_> = routes.iter().map(trigger).collect();
        let application = json!({"metadata": {"triggers": {"http": {"base": base}}}, "triggers": triggers});
        Routes::new(&serde_json::from_value(application).unwrap())
    }

    #[test]
    fn the_most_specific_route_wins() {
        let all =
            routes("/", &["/...", "/users/...", "/users/:id", "/users/me", "/users/:id/files/...", "/"]);
        for (path, route, path_info) in [
            ("/", "/", ""),
            ("/other/x", "/...", "/other/x"),
            ("/usersx", "/...", "/usersx"),
            ("/users", "/users/...", ""),
            ("/users/", "/users/...", "/"),
            ("/users/me", "/users/me", ""),
            ("/users/7/", "/users/:id", ""),
            ("/users/7/x", "/users/...", "/7/x"),
            ("/users/7/files/a/b/", "/users/:id/files/...", "/a/b/"),
        ] {
            let found = all.find(path).unwrap();
            assert_eq!((found.route, found.path_info), (route, path_info), "{path}");
        }
        let found = all.find("/users/7/files").unwrap();
        assert_eq!((found.prefix(), &found.parameters[..]), ("/users/:id/files", &[("id", "7")][..]));
    }

    #[test]
    fn routes_lie_below_the_base_and_the_later_of_two_wins() {
        let all = routes("/v1", &["/a", "/a"]);
        assert_eq!(all.find("/a"), None);
        assert_eq!(all.find("/v1/a").map(|found| (found.trigger, found.route_with_base)), Some((1, "/v1/a")));
    }
}
