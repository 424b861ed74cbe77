//! A loser tree: finds the smallest of many inputs with one comparison per level of the tree.

/// The order of `n` numbered inputs. The caller passes the same comparison, `is_before`, to each
/// call.
#[derive(Debug)]
pub(super) struct LoserTree {
    /// `losers[0]` is the winner; `losers[i]` lost the match at inner node `i`. The leaf of input
    /// `k` is node `n + k`, the parent of node `i` is `i / 2`.
    losers: Vec<u32>,
}

impl LoserTree {
    pub fn new(inputs: usize) -> Self {
        LoserTree { losers: vec![0; inputs] }
    }

    /// The smallest input; 0 if there are none.
    pub fn winner(&self) -> usize {
        self.losers.first().map_or(0, |w| *w as usize)
    }

    /// Orders all inputs, with one comparison per inner node.
    pub fn rebuild(&mut self, is_before: impl Fn(usize, usize) -> bool) {
        let n = self.losers.len();
        // Winners of all nodes, from the leaves to the root.
        let mut winners = vec![0; 2 * n];
        for node in (1..2 * n).rev() {
            winners[node] = if node >= n {
                (node - n) as u32
            } else {
                let left = winners[2 * node];
                let right = winners[2 * node + 1];
                let (winner, loser) = if is_before(right as usize, left as usize) {
                    (right, left)
                } else {
                    (left, right)
                };
                self.losers[node] = loser;
                winner
            };
        }
        if n > 0 {
            self.losers[0] = winners[1];
        }
    }

    /// Restores the order after the input `changed` advanced, which must be the winner.
    pub fn replay(&mut self, changed: usize, is_before: impl Fn(usize, usize) -> bool) {
        let mut winner = changed as u32;
        let mut node = (self.losers.len() + changed) / 2;
        while node > 0 {
            let other = &mut self.losers[node];
            if is_before(*other as usize, winner as usize) {
                std::mem::swap(other, &mut winner);
            }
            node /= 2;
        }
        self.losers[0] = winner;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn winners_of_sorted_inputs_come_in_order(
            mut inputs in prop::collection::vec(prop::collection::vec(0u8..50, 0..20), 0..12)
        ) {
            inputs.iter_mut().for_each(|input| input.sort());
            let mut expected: Vec<(u8, usize)> = inputs.iter().enumerate()
                .flat_map(|(i, input)| input.iter().map(move |v| (*v, i))).collect();
            expected.sort();
            let mut at = vec![0; inputs.len()];
            let head = |at: &[usize], i: usize| {
                inputs[i].get(at[i]).map_or((256, i), |v| (u16::from(*v), i))
            };
            let mut tree = LoserTree::new(inputs.len());
            tree.rebuild(|a, b| head(&at, a) < head(&at, b));
            for (value, input) in expected {
                let winner = tree.winner();
                prop_assert_eq!(winner, input);
                prop_assert_eq!(inputs[winner][at[winner]], value);
                at[winner] += 1;
                tree.replay(winner, |a, b| head(&at, a) < head(&at, b));
            }
        }
    }
}
