package control

// PreAcceptStatus is the status of dns.before_accept, which delays the first SYN of a new source until the DNSBLs have
// responded. The counters start when the agent starts.
type PreAcceptStatus struct {
	IPv4   bool    `json:"ipv4"`          // whether new IPv4 clients are delayed
	IPv6   bool    `json:"ipv6"`          // whether new IPv6 clients are delayed
	Why    string  `json:"why,omitempty"` // why the check is inactive; empty if it is active
	Points float64 `json:"points"`        // minimum DNSBL score that causes a block
	Budget int     `json:"budget"`        // maximum number of first SYNs delayed per second

	Held       uint64 `json:"held"`       // number of first SYNs delayed
	Listed     uint64 `json:"listed"`     // clients blocked before their connection was accepted
	Clean      uint64 `json:"clean"`      // clients admitted because their DNSBL score was below the threshold
	Unanswered uint64 `json:"unanswered"` // clients admitted because the lookup timed out
	Spared     uint64 `json:"spared"`     // clients admitted because they have mail credit or are exempt
	Busy       uint64 `json:"busy"`       // clients admitted without a lookup because of overload
	Untold     uint64 `json:"untold"`     // clients not delayed because the agent could not keep up

	Known  int     `json:"known"` // number of clients with mail credit, which are never delayed
	Millis float64 `json:"ms"`    // smoothed lookup latency in milliseconds
}
