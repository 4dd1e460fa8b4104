package control

// DNS holds the DNSBL and resolver statistics in a Status.
type DNS struct {
	Resolvers []DNSServer `json:"resolvers"` // status of each DNS resolver
	Lists     []DNSList   `json:"lists"`     // status of each DNSBL and DNSWL
	Asked     uint64      `json:"asked"`     // number of clients looked up on DNSBLs or in reverse DNS
	Waiting   int         `json:"waiting"`   // number of clients queued for a DNS lookup
	Dropped   uint64      `json:"dropped"`   // clients skipped because the queue was full
	Queries   uint64      `json:"queries"`   // DNS queries sent
}

// DNSServer is the status of one DNS resolver.
type DNSServer struct {
	Server   string  `json:"server"`        // IP address and port of the resolver
	Down     bool    `json:"down"`          // whether the resolver is considered unreachable
	Why      string  `json:"why,omitempty"` // reason for the last failure
	Failures uint64  `json:"failures"`      // number of failed queries
	Millis   float64 `json:"ms"`            // query latency in milliseconds
}

// DNSList is the status of one DNSBL or DNSWL.
type DNSList struct {
	Zone    string `json:"zone"`              // DNS zone of the list, without its access key
	IPv4    string `json:"ipv4"`              // state for IPv4: new, ok, suspended or unsupported
	IPv6    string `json:"ipv6"`              // state for IPv6: new, ok, suspended or unsupported
	Refuses bool   `json:"refuses,omitempty"` // whether the list comes from the MTA's config, not the agent's
	Blocks  bool   `json:"blocks,omitempty"`  // whether clients that the MTA rejects as listed are also blocked
	Reason  string `json:"reason,omitempty"`  // why the list is suspended, or causes no or fewer blocks
	Hint    string `json:"hint,omitempty"`    // what to do about the reason

	ConfirmOnly bool `json:"confirm_only,omitempty"` // whether the list only confirms rejections, and adds no points

	Asked    uint64  `json:"asked"`    // number of clients looked up on this list
	Listed   uint64  `json:"listed"`   // number of clients that this list reported as blocklisted
	Welcomed uint64  `json:"welcomed"` // number of clients that this list reported as allowlisted
	Errors   uint64  `json:"errors"`   // number of queries that failed or timed out
	Skipped  uint64  `json:"skipped"`  // lookups skipped due to the rate limit, daily budget or suspension
	Left     int     `json:"left"`     // queries that may still be sent to the list today
	Millis   float64 `json:"ms"`       // query latency in milliseconds
}
