//! Defines the key `expand_env`: references to environment variables in the words of a command.

/// Replaces `$NAME` and `${NAME}` with the value of that variable, and `$$` with `$`. Values are not searched again.
/// The error contains no value.
pub fn expand_variables<'v>(word: &str, value_of: impl Fn(&str) -> Option<&'v str>) -> Result<String, String> {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut expanded = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('$') {
        if let Some(after) = after.strip_prefix('$') {
            expanded.extend([before, "$"]);
            rest = after;
            continue;
        }
        let (name, after) = match after.strip_prefix('{') {
            Some(braced) => braced.split_once('}').unwrap_or_default(),
            None => after.split_at(after.find(|c| !is_in_name(c)).unwrap_or(after.len())),
        };
        if !name.starts_with(|c: char| !c.is_ascii_digit()) || !name.chars().all(is_in_name) {
            return Err("a $ names no variable: with expand_env, write $NAME or ${NAME}, and $$ for the sign".into());
        }
        let unset =
            || format!("its command uses ${name}, which is not set: set it in env or env_file, or write $${name}");
        expanded.extend([before, value_of(name).ok_or_else(unset)?]);
        rest = after;
    }
    Ok(expanded + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_expanded_without_recursion_and_a_malformed_dollar_reference_is_refused() {
        let expand = |word| expand_variables(word, |name| (name == "A").then_some("$A b"));
        assert_eq!(expand("é$A:${A}x$$A$$$A").unwrap(), "é$A b:$A bx$A$$A b");
        assert!(expand("$Ax").unwrap_err().contains("$Ax, which is not set"));
        for bad in ["$", "${", "${}", "${A", "${A:-1}", "$(A)", "$1", "$é"] {
            assert!(expand(bad).unwrap_err().contains("names no variable"), "{bad}");
        }
    }
}
