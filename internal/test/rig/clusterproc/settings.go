package clusterproc

// FastConsul is the configuration for Consul servers that docs/reference/operations.md recommends, in HCL.
// With this configuration, Consul detects a lost machine about as quickly as a lost process, that
// is, within about the TTL of a member's health check. A partitioned server also regains its vote
// as soon as it reconnects.
const FastConsul = `
performance { raft_multiplier = 1 }
gossip_lan { probe_interval = "300ms" probe_timeout = "200ms" suspicion_mult = 4 gossip_interval = "100ms" }
autopilot { min_quorum = 3 }
`
