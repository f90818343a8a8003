//! The answer of InfluxDB 3 to a batch with bad lines. It has stored the other lines, and lists the
//! refused ones. It answers once a second, so halving the batch to find them would be too slow.

use hyper::StatusCode;
use serde_json::Value;

use crate::failure::Outcome;

/// The outcome of each message. `last_lines` has the number of each message's last line, counted
/// from 1. `None`: this is no complete list of refused lines.
pub(super) fn outcomes(status: StatusCode, answer: &[u8], last_lines: &[usize]) -> Option<Vec<Outcome>> {
    // It is 422 if a line would exceed the limit of columns or tables.
    if !matches!(status, StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY) {
        return None;
    }
    let answer: Value = serde_json::from_slice(answer).ok()?;
    let is_partial = answer["error"].as_str()?.starts_with("partial write");
    let refused = answer["data"]
        .as_array()
        .filter(|lines| is_partial && !lines.is_empty())?;
    let mut outcomes = vec![Outcome::Done; last_lines.len()];
    for line in refused {
        let number = line["line_number"].as_u64().filter(|number| *number > 0)?;
        let place = last_lines.partition_point(|last| (*last as u64) < number);
        *outcomes.get_mut(place)? =
            Outcome::rejected(format!("{status}: {}", line["error_message"].as_str()?));
    }
    Some(outcomes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn done(error: &str, numbers: &[u64]) -> Option<Vec<bool>> {
        let lines = numbers
            .iter()
            .map(|number| json!({"line_number": number, "error_message": "bad"}));
        let answer = json!({"error": error, "data": Vec::from_iter(lines)}).to_string();
        let outcomes = outcomes(StatusCode::BAD_REQUEST, answer.as_bytes(), &[1, 4, 5])?;
        Some(outcomes.iter().map(Outcome::is_done).collect())
    }

    #[test]
    fn a_refused_line_rejects_only_its_message() {
        assert_eq!(done("partial write", &[2, 4]), Some(vec![true, false, true]));
        assert_eq!(done("partial write", &[5, 1]), Some(vec![false, true, false]));
    }

    #[test]
    fn the_list_counts_for_invalid_lines_and_for_exceeded_limits() {
        let answer = br#"{"error": "partial write", "data": [{"line_number": 1, "error_message": "bad"}]}"#;
        let counts = |status| outcomes(StatusCode::from_u16(status).unwrap(), answer, &[1, 2]).is_some();
        assert_eq!([400, 422, 500].map(counts), [true, true, false]);
    }

    #[test]
    fn an_answer_that_does_not_fit_the_batch_confirms_nothing() {
        for numbers in [&[][..], &[0], &[2, 6]] {
            assert_eq!(done("partial write", numbers), None);
        }
        assert_eq!(done("parsing failed", &[2]), None);
    }
}
