//! Finds the best assignment of replicas to nodes, as a minimum-cost flow: replicas are exchanged
//! until no exchange improves the result.
//!
//! Each replica is one unit of flow. It goes from its shard through a zone to a node of that zone,
//! and ends in the sink. A machine with several nodes lies between them and their zone. A negative
//! cycle in the residual graph is an exchange that lowers the cost. If there is none, the
//! assignment is optimal.

use std::ops::Add;

/// The state of one pair of shard and node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cell {
    /// The node may hold a replica of the shard.
    pub(super) allowed: bool,
    /// The node held the replica before, so nothing is copied.
    pub(super) had: bool,
    /// The node holds a replica in this assignment.
    pub(super) chosen: bool,
}

/// The locations of the nodes.
pub(super) struct Topology {
    /// The zone number of each node, starting at 0.
    pub(super) zones: Vec<usize>,
    /// The nodes of each machine that has several. They are in one zone.
    pub(super) shared_machines: Vec<Vec<usize>>,
}

/// The cost of an assignment, compared field by field: a lower cost in a later field never
/// outweighs a higher cost in an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// Pairs of replicas of one shard in the same zone.
    same_zone: i64,
    /// Pairs of replicas of one shard on the same machine.
    same_machine: i64,
    /// Sum over the nodes of the square of their number of replicas.
    imbalance: i64,
    /// Replicas that must be copied.
    moves: i64,
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            same_zone: self.same_zone + other.same_zone,
            same_machine: self.same_machine + other.same_machine,
            imbalance: self.imbalance + other.imbalance,
            moves: self.moves + other.moves,
        }
    }
}

/// An edge of the residual graph.
struct Edge {
    from: usize,
    to: usize,
    cost: Cost,
    /// The cell that changes if the edge is used, as shard and node.
    cell: Option<(usize, usize)>,
}

/// Exchanges replicas until the assignment is optimal. `cells` is indexed by shard and node.
/// Each shard keeps its number of replicas.
pub(super) fn improve(cells: &mut [Vec<Cell>], topology: &Topology) {
    loop {
        let graph = Graph::new(cells, topology);
        let Some(cycle) = graph.negative_cycle() else {
            return;
        };
        for (shard, node) in cycle.into_iter().filter_map(|edge| graph.edges[edge].cell) {
            let cell = &mut cells[shard][node];
            cell.chosen = !cell.chosen;
        }
    }
}

struct Graph {
    vertices: usize,
    edges: Vec<Edge>,
}

impl Graph {
    /// Builds the residual graph. Its vertices are numbered in this order: the sink, the nodes,
    /// each shard followed by its zones, and the shared machines.
    fn new(cells: &[Vec<Cell>], topology: &Topology) -> Self {
        const SINK: usize = 0;
        let zones = &topology.zones;
        let nodes = zones.len();
        let zone_count = zones.iter().max().map_or(0, |last| last + 1);
        let mut graph = Self {
            vertices: 1 + nodes + cells.len() * (1 + zone_count),
            edges: Vec::new(),
        };
        let has = |node: usize| cells.iter().filter(|shard| shard[node].chosen).count() as i64;
        let has: Vec<i64> = (0..nodes).map(has).collect();
        let imbalance = |imbalance| Cost {
            imbalance,
            ..Cost::default()
        };
        for (node, has) in has.iter().enumerate().filter(|(_, has)| **has > 0) {
            graph.add(SINK, 1 + node, imbalance(1 - 2 * has));
        }
        for (number, shard) in cells.iter().enumerate() {
            let vertex = 1 + nodes + number * (1 + zone_count);
            graph.add_shard(number, shard, vertex, topology);
        }
        for (node, has) in has.iter().enumerate() {
            graph.add(1 + node, SINK, imbalance(1 + 2 * has));
        }
        graph
    }

    fn add(&mut self, from: usize, to: usize, cost: Cost) {
        self.edges.push(Edge {
            from,
            to,
            cost,
            cell: None,
        });
    }

    /// Adds the edges between a shard and the nodes. `vertex` is the shard's vertex; those of its
    /// zones follow it.
    fn add_shard(&mut self, number: usize, shard: &[Cell], vertex: usize, topology: &Topology) {
        let zones = &topology.zones;
        let parents = self.add_machines(shard, vertex, topology);
        let moves = |cell: &Cell| i64::from(!cell.had);
        let mut in_zone = vec![0; zones.iter().max().map_or(0, |last| last + 1)];
        let mut free = Vec::new();
        for (node, (cell, zone)) in shard.iter().zip(zones).enumerate() {
            let (from, to, sign) = if cell.chosen {
                (1 + node, parents[node], -1)
            } else {
                (parents[node], 1 + node, 1)
            };
            let edge = Edge {
                from,
                to,
                cost: Cost {
                    moves: sign * moves(cell),
                    ..Cost::default()
                },
                cell: Some((number, node)),
            };
            if cell.chosen {
                in_zone[*zone] += 1;
                self.edges.push(edge);
            } else if cell.allowed {
                free.push(edge);
            }
        }
        let same_zone = |same_zone| Cost {
            same_zone,
            ..Cost::default()
        };
        for (zone, count) in in_zone.iter().enumerate().filter(|(_, count)| **count > 0) {
            self.add(vertex + 1 + zone, vertex, same_zone(1 - count));
        }
        for (zone, count) in in_zone.iter().enumerate() {
            self.add(vertex, vertex + 1 + zone, same_zone(*count));
        }
        self.edges.extend(free);
    }

    /// Adds a shard's vertex for each shared machine. Returns the vertex through which the shard
    /// reaches each node: that of its machine, or else of its zone.
    fn add_machines(&mut self, shard: &[Cell], vertex: usize, topology: &Topology) -> Vec<usize> {
        let same_machine = |same_machine| Cost {
            same_machine,
            ..Cost::default()
        };
        let mut parents: Vec<usize> = topology.zones.iter().map(|zone| vertex + 1 + zone).collect();
        for nodes in &topology.shared_machines {
            let zone = parents[nodes[0]];
            let machine = self.vertices;
            self.vertices += 1;
            let count = nodes.iter().filter(|node| shard[**node].chosen).count() as i64;
            if count > 0 {
                self.add(machine, zone, same_machine(1 - count));
            }
            self.add(zone, machine, same_machine(count));
            for node in nodes {
                parents[*node] = machine;
            }
        }
        parents
    }

    /// The edges of a cycle with negative cost, found with the Bellman-Ford algorithm.
    fn negative_cycle(&self) -> Option<Vec<usize>> {
        let mut costs = vec![Cost::default(); self.vertices];
        let mut reached_by = vec![None; self.vertices];
        loop {
            let mut is_final = true;
            for (number, edge) in self.edges.iter().enumerate() {
                let cost = costs[edge.from] + edge.cost;
                if cost < costs[edge.to] {
                    costs[edge.to] = cost;
                    reached_by[edge.to] = Some(number);
                    is_final = false;
                }
            }
            if is_final {
                return None;
            }
            if let Some(cycle) = self.cycle(&reached_by) {
                return Some(cycle);
            }
        }
    }

    /// A cycle among the edges by which the vertices were reached. Any such cycle is negative.
    fn cycle(&self, reached_by: &[Option<usize>]) -> Option<Vec<usize>> {
        let mut seen_from = vec![None; self.vertices];
        for start in 0..self.vertices {
            let mut at = start;
            while let (None, Some(edge)) = (seen_from[at], reached_by[at]) {
                seen_from[at] = Some(start);
                at = self.edges[edge].from;
            }
            if seen_from[at] == Some(start) {
                return Some(self.path_to(at, reached_by));
            }
        }
        None
    }

    fn path_to(&self, vertex: usize, reached_by: &[Option<usize>]) -> Vec<usize> {
        let before = |edge: &usize| match self.edges[*edge].from {
            from if from == vertex => None,
            from => reached_by[from],
        };
        std::iter::successors(reached_by[vertex], before).collect()
    }
}
