//! Tables that are defined column by column.

/// The heading of a column, and the function that gives an item's cell.
pub(super) type Column<T> = (&'static str, fn(&T) -> String);

/// A table with one row for each item.
pub(super) fn table_of<T, const COLUMNS: usize>(items: &[T], columns: [Column<T>; COLUMNS]) -> String {
    let rows = items.iter().map(|item| columns.map(|(_, cell)| cell(item)));
    terminal::table(columns.map(|(heading, _)| heading), rows.collect())
}
