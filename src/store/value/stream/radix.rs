//! Computes the number of nodes that the radix tree in Redis 7.0 would have, for XINFO STREAM.
//!
//! No tree is built; the count follows from the keys, which are the 16-byte first ids of the stream's nodes. In a radix
//! tree with keys of equal length, each key has a leaf, and each prefix at which keys diverge has a branch node that
//! holds the diverging bytes. Each remaining run of bytes between the root or a branch and the next branch or leaf is
//! one more node.
//!
//! Counterpart in C Redis: `rax->numnodes`.

use super::id::StreamId;

const KEY: usize = 16;

/// Returns the number of nodes in a radix tree over these ascending keys.
pub(super) fn nodes(keys: impl Iterator<Item = StreamId>) -> usize {
    let mut nodes = 0;
    // The depths, in bytes, of the branch nodes on the path to the previous key.
    let mut open: Vec<usize> = Vec::new();
    let mut previous: Option<[u8; KEY]> = None;
    for key in keys.map(StreamId::to_bytes) {
        if let Some(previous) = previous {
            let shared = previous.iter().zip(&key).take_while(|(a, b)| a == b).count();
            nodes += nodes_for_edge(open.last().copied().max(Some(shared)), KEY);
            nodes += close(&mut open, Some(shared));
            if open.last() != Some(&shared) {
                open.push(shared);
            }
        }
        previous = Some(key);
    }
    match previous {
        None => 1,
        Some(_) => nodes + nodes_for_edge(open.last().copied(), KEY) + close(&mut open, None),
    }
}

/// Pops the branch nodes deeper than `down_to`, the depth at which the next key diverges from the previous one. Returns
/// the number of radix tree nodes that they account for.
fn close(open: &mut Vec<usize>, down_to: Option<usize>) -> usize {
    let mut nodes = 0;
    while let Some(depth) = open.pop_if(|depth| Some(*depth) > down_to) {
        nodes += nodes_for_edge(open.last().copied().max(down_to), depth);
    }
    nodes
}

/// Returns the number of radix tree nodes for a branch or leaf at `depth`: 1, or 2 if a compressed node lies between it
/// and its parent. `above` is the depth of the parent branch, or `None` for the root.
fn nodes_for_edge(above: Option<usize>, depth: usize) -> usize {
    1 + usize::from(depth > above.map_or(0, |above| above + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected counts come from XINFO STREAM in Redis 7.0.15 with `stream-node-max-entries 1`.
    #[test]
    fn radix_node_counts_match_redis() {
        let count = |ids: &[(u64, u64)]| nodes(ids.iter().map(|(ms, seq)| StreamId::new(*ms, *seq)));
        assert_eq!(count(&[]), 1);
        assert_eq!(count(&[(1, 0)]), 2);
        assert_eq!(count(&[(1, 0), (1, 1)]), 4);
        assert_eq!(count(&[(1, 0), (1, 1), (1, 2)]), 5);
        assert_eq!(count(&[(1, 0), (1, 256)]), 6);
        assert_eq!(count(&[(1, 0), (1, 256), (1, 257)]), 7);
        assert_eq!(count(&[(1, 0), (257, 3), (65536, 1), (65536, 2)]), 11);
        assert_eq!(count(&[(0, 1), (1 << 60, 0), (1 << 60, 5), (1 << 60, 1 << 40)]), 11);
        assert_eq!(count(&[(1, 0), (1, 1), (1, 256), (2, 255), (256, 1), (70000, 255), (70000, 1 << 20)]), 21);
        assert_eq!(count(&[(1, 255), (1, 1 << 20), (2, 0), (2, 255), (255, 1), (255, 255)]), 16);
        assert_eq!(count(&[(1, 0), (1, 256), (2, 1), (255, 255), (256, 256), (70000, 1), (70000, 255)]), 20);
    }
}
