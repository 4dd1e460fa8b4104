package gossip

// UseFastTuning shortens the membership timers of a node in the network namespace tests.
func UseFastTuning(o *Options) { o.tuning = fastTuning }

// FixedKey returns the n-th deterministic test key.
func FixedKey(n byte) string { return testKey(n) }

// FastGossipToDeadTime is how long a node configured by UseFastTuning keeps gossiping to dead members.
var FastGossipToDeadTime = fastTuning.gossipToDeadTime
