//! Delta debugging: takes out of a list whatever is not needed (Zeller and Hildebrandt, "Simplifying and
//! Isolating Failure-Inducing Input", IEEE TSE 2002).

/// Removes items while `is_enough` accepts the remainder: first all at once, then each half, each quarter, and so on
/// down to single items. `is_enough` is never called with the whole list.
///
/// Deviates from the paper's ddmin: a piece that was needed is not tried again until the pieces are smaller. A later
/// call removes the items that this leaves behind.
pub fn thin<T: Clone>(items: &[T], mut is_enough: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut left = items.to_vec();
    let mut piece = left.len();
    while piece > 0 {
        let mut end = left.len();
        while end > 0 {
            let start = end.saturating_sub(piece);
            let rest = [&left[..start], &left[end..]].concat();
            if is_enough(&rest) {
                left = rest;
            }
            end = start;
        }
        piece /= 2;
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_needed_stays_and_everything_else_goes() {
        let items: Vec<u32> = (0..1_000).collect();
        let needed = [3, 500, 501, 998];
        let mut asked = 0;
        let left = thin(&items, |rest| {
            asked += 1;
            needed.iter().all(|item| rest.contains(item))
        });
        assert_eq!(left, needed);
        assert!(asked < 100, "{asked} questions");
        assert!(thin(&items, |_| true).is_empty());
        assert_eq!(thin(&items, |_| false), items);
    }
}
