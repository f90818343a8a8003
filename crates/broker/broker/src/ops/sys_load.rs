//! `$SYS/broker/load/…`: rates per minute as moving averages over 1, 5 and 15 minutes.

use std::collections::BTreeMap;
use std::time::Duration;

const MINUTES: [(f64, &str); 3] = [(1.0, "1min"), (5.0, "5min"), (15.0, "15min")];

/// Moving averages of the growth of counters.
#[derive(Default, Debug)]
pub(crate) struct Loads {
    sums: BTreeMap<&'static str, Load>,
}

#[derive(Default, Debug)]
struct Load {
    previous: u64,
    averages: [f64; 3],
}

impl Loads {
    /// Updates the averages with the current counters after `passed`. The first call only sets the
    /// starting point.
    pub(crate) fn add(&mut self, passed: Duration, sums: impl IntoIterator<Item = (&'static str, u64)>) {
        let minutes = passed.as_secs_f64() / 60.0;
        for (name, sum) in sums {
            let load = self.sums.entry(name).or_insert_with(|| Load {
                previous: sum,
                averages: [0.0; 3],
            });
            let growth = sum.saturating_sub(std::mem::replace(&mut load.previous, sum));
            if minutes <= 0.0 {
                continue;
            }
            let current = growth as f64 / minutes;
            for (average, (window, _)) in load.averages.iter_mut().zip(MINUTES) {
                let weight = (-minutes / window).exp();
                *average = current + weight * (*average - current);
            }
        }
    }

    /// The averages by their topic below `$SYS/broker/`.
    pub(crate) fn values(&self) -> impl Iterator<Item = (String, String)> {
        self.sums.iter().flat_map(|(name, load)| {
            let averages = load.averages.iter().zip(MINUTES);
            averages
                .map(move |(average, (_, window))| (format!("load/{name}/{window}"), format!("{average:.2}")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(loads: &Loads) -> Vec<f64> {
        loads.values().map(|(_, value)| value.parse().unwrap()).collect()
    }

    #[test]
    fn averages_converge_and_the_shortest_one_drops_first() {
        let mut loads = Loads::default();
        loads.add(Duration::ZERO, [("sockets", 5)]);
        assert_eq!(shown(&loads), [0.0; 3]);
        let mut sum = 5;
        for _ in 0..6 * 120 {
            sum += 10;
            loads.add(Duration::from_secs(10), [("sockets", sum)]);
        }
        for average in shown(&loads) {
            assert!((average - 60.0).abs() < 0.1, "{average} a minute");
        }
        for _ in 0..6 {
            loads.add(Duration::from_secs(10), [("sockets", sum)]);
        }
        let after_a_minute = shown(&loads);
        assert!((after_a_minute[0] - 60.0 / std::f64::consts::E).abs() < 0.1);
        assert!(after_a_minute[0] < after_a_minute[1] && after_a_minute[1] < after_a_minute[2]);
        let names: Vec<String> = loads.values().map(|(name, _)| name).collect();
        assert_eq!(
            names,
            ["load/sockets/1min", "load/sockets/5min", "load/sockets/15min"]
        );
    }
}
