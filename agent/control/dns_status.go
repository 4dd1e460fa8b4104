package control

// DNS holds the DNSBL and resolver statistics in a Status.
type DNS struct {
	Resolvers []DNSServer `json:"resolvers"`
	Lists     []DNSList   `json:"lists"`
	Asked     uint64      `json:"asked"`   // sources looked up
	Waiting   int         `json:"waiting"` // sources queued for lookup
	Dropped   uint64      `json:"dropped"` // sources skipped because the queue was full
	Queries   uint64      `json:"queries"` // DNS queries sent
}

// DNSServer is the status of one DNS resolver.
type DNSServer struct {
	Server   string  `json:"server"`
	Down     bool    `json:"down"`
	Why      string  `json:"why,omitempty"` // reason for the last failure
	Failures uint64  `json:"failures"`
	Millis   float64 `json:"ms"`
}

// DNSList is the status of one DNSBL or DNSWL. IPv4 and IPv6 are each one of new, ok, suspended or unsupported.
type DNSList struct {
	Zone     string  `json:"zone"`
	IPv4     string  `json:"ipv4"`
	IPv6     string  `json:"ipv6"`
	Refuses  bool    `json:"refuses,omitempty"` // whether the list comes from the MTA's reject rules, not the config
	Blocks   bool    `json:"blocks,omitempty"`  // whether clients that the MTA rejects by this list are blocked
	Reason   string  `json:"reason,omitempty"`  // why the list is suspended
	Hint     string  `json:"hint,omitempty"`
	Asked    uint64  `json:"asked"`  // sources looked up on this list
	Listed   uint64  `json:"listed"` // sources that this list penalized
	Welcomed uint64  `json:"welcomed"`
	Errors   uint64  `json:"errors"`
	Skipped  uint64  `json:"skipped"` // sources skipped because of the rate limit, budget or suspension
	Left     int     `json:"left"`    // queries remaining in today's budget
	Millis   float64 `json:"ms"`
}
