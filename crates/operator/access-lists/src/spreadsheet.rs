//! Protects the values of a CSV file from spreadsheets, and recognizes those that one has damaged.

/// First characters that start a formula in a spreadsheet, and the one that prevents it.
const FORMULA_STARTS: [char; 9] = ['=', '+', '-', '@', '＝', '＋', '－', '＠', '\''];
/// Error values without a final `!` or `?` and without a slash, in several languages.
const BARE_ERRORS: [&str; 12] = [
    "NV",
    "NA",
    "NB",
    "YOK",
    "HIÁNYZIK",
    "NEDOSTUPNÝ",
    "NENÍ_K_DISPOZICI",
    "GETTING_DATA",
    "ERROR",
    "REF",
    "VALUE",
    "NAME",
];
/// The words of LibreOffice in front of an error number.
const ERROR_WORDS: [&str; 14] = [
    "Err",
    "Error",
    "Fehler",
    "Erreur",
    "Errore",
    "Erro",
    "Fout",
    "Fel",
    "Fejl",
    "Feil",
    "Virhe",
    "Błąd",
    "Chyba",
    "Ошибка",
];
/// The texts that databases and scripts export in place of a missing value.
const MISSING: [&str; 9] = [
    "null",
    "(null)",
    "nan",
    "none",
    "na",
    "n/a",
    "<na>",
    "\\n",
    "undefined",
];

/// Marks a value as text if a spreadsheet would run it as a formula, or if an import would trim or
/// refuse it. A value with invisible characters becomes a JSON string behind the mark.
pub(crate) fn mark(value: String) -> String {
    if value.contains(text_file::needs_escape) {
        return format!(
            "'{}",
            text_file::escape(&serde_json::json!(value).to_string(), &[])
        );
    }
    if needs_mark(&value) {
        format!("'{value}")
    } else {
        value
    }
}

/// The value that [`mark`] was given. `None`: the text has no mark.
pub(crate) fn unmark(text: &str) -> Option<String> {
    let rest = text.strip_prefix('\'')?;
    if needs_mark(rest) {
        return Some(rest.into());
    }
    let decoded: String = serde_json::from_str(rest).ok()?;
    decoded.contains(text_file::needs_escape).then_some(decoded)
}

fn needs_mark(value: &str) -> bool {
    value.starts_with(FORMULA_STARTS)
        || value.trim() != value
        || value.contains('\n')
        || looks_rounded(value)
        || is_error(value)
        || is_total(value)
}

/// Whether a value is a number such as `3.5209E+14`.
pub(crate) fn looks_rounded(value: &str) -> bool {
    (value.contains("E+") || value.contains("e+")) && value.trim().replace(',', ".").parse::<f64>().is_ok()
}

/// Whether a value is the result of a formula that has failed, such as `#N/A`, `#BEZUG!` or
/// `Err:502`.
pub(crate) fn is_error(value: &str) -> bool {
    let value = value.trim();
    if let Some((word, number)) = value.split_once(':') {
        let number = number.trim();
        return ERROR_WORDS.contains(&word.trim()) && number.len() == 3 && number.parse::<u16>().is_ok();
    }
    let Some(name) = value.strip_prefix('#') else {
        return false;
    };
    let is_of_name = |c: char| (c.is_alphabetic() && !c.is_lowercase()) || "¡¿/0_. ".contains(c);
    let is_name = |name: &str| name.chars().count() >= 2 && name.chars().all(is_of_name);
    // A column that is too narrow shows only number signs.
    (name.len() >= 2 && name.chars().all(|character| character == '#'))
        || BARE_ERRORS.contains(&name)
        || name.strip_suffix(['!', '?']).is_some_and(is_name)
        || (is_name(name) && name.contains('/') && name.chars().count() <= 5)
}

/// Whether a value stands for a missing one.
pub(crate) fn is_missing(value: &str) -> bool {
    MISSING.iter().any(|word| word.eq_ignore_ascii_case(value.trim()))
}

/// Whether a value is the label of a row with sums.
pub(crate) fn is_total(value: &str) -> bool {
    let label = value.trim().trim_end_matches(':').to_lowercase();
    [
        "total",
        "totals",
        "grand total",
        "sum",
        "summe",
        "gesamt",
        "ergebnis",
        "totale",
        "totaal",
        "итого",
    ]
    .contains(&label.as_str())
}
