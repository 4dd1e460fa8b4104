// Package control defines the agent's control API and implements its server and client. The API uses HTTP with JSON
// over Unix sockets. `mxshieldctl manual api` lists every route with its parameters and types.
//
// Access is controlled by the socket on which a request arrives. Root can use every socket.
//
//   - control.sock (group mxshield) permits all requests, except that only root may change the cluster keys.
//   - desk.sock (group mxshield-desk) permits queries, and unblocking a single source with a ticket number.
//   - complain.sock (group mxshield-complain) permits submitting complaints.
//   - watch.sock (group mxshield-watch) permits watching the blocklist.
//   - sender.sock (group mxshield-sender) permits the requests of the self-service page.
//
// Forbidden requests get status 403. The audit trail records the calling user.
//
// Fields may be added, but existing ones keep their names and meaning. mxshieldctl -o json prints the same JSON. Times
// are RFC 3339 in UTC. Errors are {"error": "...", "hint": "..."} with a 4xx or 5xx status.
package control

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// DefaultSocket is the default path of the agent's control socket.
const DefaultSocket = "/run/mxshield/control.sock"

// Status is the response to GET /v1/status.
type Status struct {
	Version string    `json:"version"`       // version of the agent
	Node    string    `json:"node"`          // name of this node
	PID     int       `json:"pid"`           // process ID of the agent
	Started time.Time `json:"started"`       // when the agent started
	Now     time.Time `json:"now"`           // time of the response, by the agent's clock
	DryRun  bool      `json:"dry_run"`       // whether this node is in a dry run, in which it drops no packets
	Off     *Off      `json:"off,omitempty"` // set while `mxshieldctl off` has disabled dropping

	Interfaces []Interface       `json:"interfaces"`                 // interfaces to which the filter is attached
	Ports      Ports             `json:"ports"`                      // protected ports
	Blocks     block.Counts      `json:"blocks"`                     // numbers of blocks, unblocks and allowlist entries
	Accepted   int               `json:"blocked_with_accepted_mail"` // blocked prefixes that `list --known` shows, among the newest 10,000 blocks
	Packets    map[string]uint64 `json:"packets"`                    // packet counts by reason, since the BPF maps were created
	Ended      uint64            `json:"sessions_ended"`             // open sessions of blocked clients closed since startup
	Inputs     []Input           `json:"inputs"`                     // status of each log input
	Kernel     []KernelTable     `json:"kernel,omitempty"`           // fill level of each BPF map
	Events     map[string]uint64 `json:"events"`                     // event counts by kind, since the agent started
	Made       map[string]uint64 `json:"blocks_made"`                // blocks created by this agent since it started, by cause
	Sources    int               `json:"sources"`                    // number of clients that have a score
	// KnownSenders is the number of clients with mail credit.
	KnownSenders int `json:"known_senders"`

	EventsByMTA map[string]map[string]uint64 `json:"events_by_mta"` // event counts by MTA and kind
	SamplesLost uint64                       `json:"samples_lost"`  // packet samples lost because the agent was busy

	State   State             `json:"state"`                // status of the state file
	Never   []block.Never     `json:"never"`                // never-block rules, excluding DNS-based ones
	Proxies []block.Never     `json:"proxies,omitempty"`    // proxies in front of the mail server, which are exempt from blocks
	Uses    map[string]uint64 `json:"allow_uses,omitempty"` // blocks prevented by each allowlist entry in the config
	Senders []Sender          `json:"senders,omitempty"`    // DNS-based allowlist entries
	DNS     *DNS              `json:"dns,omitempty"`        // DNS statistics; nil if DNS lookups are disabled
	Own     *OwnCount         `json:"own,omitempty"`        // DNSBL status of the site's own addresses, if monitored
	Publish *Publish          `json:"publish,omitempty"`    // status of the published DNSBL zone, if enabled
	Hold    *PreAcceptStatus  `json:"hold,omitempty"`       // status of the pre-accept DNSBL check, if enabled
	Limits  *Limits           `json:"limits,omitempty"`     // SYN rate limits; nil if there are none
	Flood   *Flood            `json:"flood,omitempty"`      // status of flood protection, if enabled
	Told    *ResponderStatus  `json:"told,omitempty"`       // status of the SMTP replies to blocked senders, if enabled
	Cluster *ClusterStatus    `json:"cluster,omitempty"`    // membership and replication; nil without a cluster
	Metrics string            `json:"metrics,omitempty"`    // listen address of the Prometheus endpoint
	Notify  []NotifyChannel   `json:"notify,omitempty"`     // status of notification channels and hooks
	Feeds   []Feed            `json:"feeds,omitempty"`      // status of each feed
	// AbuseIPDB is set if reporting to AbuseIPDB is enabled.
	AbuseIPDB *AbuseIPDBStatus `json:"abuseipdb,omitempty"`
	// Skipped counts the work that the agent skipped after recovering from an internal error.
	Skipped  map[string]uint64 `json:"skipped,omitempty"`
	Warnings []string          `json:"warnings,omitempty"` // current problems that need the operator's attention
	Notes    []string          `json:"notes,omitempty"`    // informational messages that need no action

	AttachNotes []string `json:"attach_notes,omitempty"` // those of the `notes` that explain the attach mode of an interface

	Complaints *Complaints `json:"complaints,omitempty"` // spam complaint statistics; nil if there were none
	Watchers   []Watcher   `json:"watchers,omitempty"`   // processes that follow the blocklist with GET /v1/watch
	Settings   *Settings   `json:"settings,omitempty"`   // scoring settings that are in effect

	FloodSubmission *Flood `json:"flood_submission,omitempty"` // status of flood protection on the submission ports

	Containers []Container `json:"containers,omitempty"` // containers that serve the protected SMTP ports
}

// A Container runs a mail server in its own network namespace.
type Container struct {
	Address  netip.Addr `json:"address"`  // IP address of the container
	Ports    []uint16   `json:"ports"`    // mail ports on which it listens
	Settings bool       `json:"settings"` // whether the agent uses the settings of its Postfix
}

func (c Container) String() string {
	text := fmt.Sprintf("%s, %s", c.Address, PortList(c.Ports))
	if c.Settings {
		text += ", Postfix settings in use"
	}
	return text
}

// KernelTable reports how full one BPF map of blocked prefixes is. The maps exact_v4 and exact_v6 hold single addresses
// and /64s; cidr_v4 and cidr_v6 hold wider or narrower networks.
type KernelTable struct {
	Table    string `json:"table"`    // name of the BPF map
	Entries  int    `json:"entries"`  // number of entries in the map
	Capacity int    `json:"capacity"` // maximum entries; exact_v4 and exact_v6 grow as needed
}

// Off records when, why and by which user packet dropping was switched off.
type Off struct {
	Since  time.Time `json:"since"`            // when dropping was disabled
	By     string    `json:"by"`               // user who disabled dropping
	Reason string    `json:"reason,omitempty"` // comment of the user who disabled dropping
}

// Interface is a network interface to which the eBPF program is attached.
type Interface struct {
	Name string `json:"name"` // name of the network interface, such as eth0
	Mode string `json:"mode"` // attach mode: native, tcx, clsact or generic
}

// Ports lists the protected ports by group.
type Ports struct {
	MX         []uint16 `json:"mx"`                // ports on which other mail servers deliver mail
	Submission []uint16 `json:"submission"`        // ports on which users submit mail
	Mailbox    []uint16 `json:"mailbox,omitempty"` // IMAP, POP3 and ManageSieve ports detected on this host
}

// Input is the status of one log input.
type Input struct {
	ID         string    `json:"id"`                            // type and location, such as file:/var/log/mail.log
	Of         string    `json:"of,omitempty"`                  // the glob pattern that matched this file
	State      string    `json:"state"`                         // waiting, reading (a backlog), following, failed, ended or stopped
	Detail     string    `json:"detail,omitempty"`              // human-readable explanation of the state
	Lag        int64     `json:"lag_bytes"`                     // number of log bytes not yet read
	LagSeconds float64   `json:"lag_seconds"`                   // age of the last event read, while there is a backlog
	Lines      uint64    `json:"lines"`                         // number of lines read
	Truncated  uint64    `json:"truncated_lines,omitempty"`     // number of lines that were too long to read in full
	Suppressed uint64    `json:"suppressed_messages,omitempty"` // messages that rsyslog or journald reported as dropped
	Untrusted  uint64    `json:"untrusted_messages,omitempty"`  // messages ignored because their sender is not an MTA user
	Dropped    uint64    `json:"dropped_datagrams,omitempty"`   // syslog datagrams lost to a full receive buffer
	LastLine   time.Time `json:"last_line,omitzero"`            // time of the last line read
	LastError  string    `json:"last_error,omitempty"`          // most recent error in reading the log
}

// Sender is a DNS-based allowlist entry: spf:NAME, domain:NAME or host:NAME.
type Sender struct {
	Rule      string    `json:"rule"`               // allowlist entry, such as spf:example.org
	Preset    bool      `json:"preset,omitempty"`   // whether the entry is from the built-in list
	Ranges    int       `json:"ranges"`             // number of IP ranges, or verified addresses for domain:NAME
	Refreshed time.Time `json:"refreshed,omitzero"` // time of the last DNS refresh
	Next      time.Time `json:"next,omitzero"`      // time of the next DNS refresh
	Error     string    `json:"error,omitempty"`    // why the last DNS refresh failed
	Notes     []string  `json:"notes,omitempty"`    // parts of the SPF record that were skipped, and why

	// By is the user who added the entry at run time. Entries added that way apply only to this host.
	By     string    `json:"by,omitempty"`
	Reason string    `json:"reason,omitempty"` // comment of the user who added the entry
	Since  time.Time `json:"since,omitzero"`   // when an entry was added at run time
	Until  time.Time `json:"until,omitzero"`   // expiry of an entry added at run time

	Used     uint64    `json:"used,omitempty"`     // blocks prevented, counted at most once per hour for each client
	LastUsed time.Time `json:"last_used,omitzero"` // when the entry last prevented a block
}

// OwnCount counts the site's own addresses that are monitored on DNSBLs, and those that are listed.
type OwnCount struct {
	Watched int            `json:"watched"`           // number of addresses monitored
	Unknown int            `json:"unknown,omitempty"` // number of addresses that lack a recent result from some DNSBL
	Listed  int            `json:"listed"`            // number of addresses on at least one DNSBL
	Lists   map[string]int `json:"lists"`             // number of listed addresses per DNSBL
}

// Publish is the status of dns.publish, which serves the block table as a DNSBL.
type Publish struct {
	Zone    string `json:"zone"`            // zone that lists the blocked clients
	Known   string `json:"known,omitempty"` // zone that lists the known senders
	Listen  string `json:"listen"`          // listen address of the DNS server
	Queries uint64 `json:"queries"`         // number of DNS queries received
	Listed  uint64 `json:"listed"`          // responses that reported a listing
	Refused uint64 `json:"refused"`         // queries refused because the client is not in dns.publish.clients
}

// State is the status of the state file.
type State struct {
	Path  string `json:"path"`            // path of the state file
	Bytes int64  `json:"bytes"`           // size of the state file
	Error string `json:"error,omitempty"` // why the last write failed
}

// Limits holds the rate limits for new connections per second, and their burst sizes. 0 means no limit.
type Limits struct {
	SYNPerSource int `json:"syn_per_source"` // new connections per second from one client; 0 means no limit
	SourceBurst  int `json:"source_burst"`   // connections that one client may open at once after being idle
	SYNTotal     int `json:"syn_total"`      // new connections per second from all clients; 0 means no limit
	TotalBurst   int `json:"total_burst"`    // connections that all clients may open at once after being idle
}

// ResponderStatus is the status of tell_blocked, the responder that sends blocked senders an SMTP rejection with the
// reason. The counters start when the agent starts.
type ResponderStatus struct {
	Why     string `json:"why,omitempty"` // reason why the responder is inactive; empty if it is active
	Knocks  uint64 `json:"knocks"`        // connection attempts by blocked clients reported to the agent
	Invited uint64 `json:"invited"`       // connection attempts let through to receive the rejection
	Begun   uint64 `json:"begun"`         // SMTP sessions started
	Heard   uint64 `json:"heard"`         // sessions in which the rejection was delivered
}

// Flood is the status of limits.flood, the admission control that delays unknown clients while they saturate the MTA.
type Flood struct {
	Since     time.Time `json:"since,omitzero"`        // start of the current flood; zero if there is none
	Share     float64   `json:"share,omitempty"`       // fraction of unknown clients admitted at their first SYN
	Room      int       `json:"room,omitempty"`        // highest number of concurrent MTA sessions observed
	Served    int       `json:"served"`                // number of SMTP sessions that the MTA is serving
	Waiting   int       `json:"waiting"`               // number of connections waiting for an MTA process
	Strangers int       `json:"strangers"`             // number of served or waiting connections from unknown clients
	Few       bool      `json:"few_sources,omitempty"` // whether a few addresses that may be proxies fill the server
	Known     int       `json:"known"`                 // number of known senders, which are never delayed
	Floods    uint64    `json:"floods"`                // floods detected since the agent started
	Ended     uint64    `json:"ended"`                 // sessions closed by flood protection because they stalled or gave way to others
	KeptOut   int       `json:"kept_out,omitempty"`    // number of waiting clients and networks that have the lowest priority
}

// Top is the response to GET /v1/top, which lists the sources whose packets are currently dropped. Rates are in packets
// per second. For blocked sources they come from counters, and for other drops they are estimated from samples.
type Top struct {
	Now         time.Time          `json:"now"`            // time of the response, by the agent's clock
	SampleEvery int                `json:"sample_every"`   // one in this many dropped packets is sampled
	Window      string             `json:"window"`         // approximate averaging window of the rates
	Lost        uint64             `json:"samples_lost"`   // samples lost since startup because the agent was busy
	Reasons     map[string]float64 `json:"reasons"`        // total drop rate by reason
	Talkers     []Talker           `json:"talkers"`        // clients with the most dropped packets, highest rate first
	Live        *Live              `json:"live,omitempty"` // status summary; set if the "newest" parameter was given
}

// Talker is a source or blocked network whose packets are dropped.
type Talker struct {
	Source  netip.Prefix       `json:"source"`          // an IPv4 /32 or IPv6 /64, or else the whole blocked network
	Rate    float64            `json:"rate"`            // dropped packets per second (a lower bound)
	Error   float64            `json:"error,omitempty"` // maximum amount by which the true rate exceeds Rate
	Reasons map[string]float64 `json:"reasons"`         // drop rate by reason
	Ports   []uint16           `json:"ports"`           // destination ports; 0 if the port could not be read
	Last    time.Time          `json:"last"`            // time of the last observed drop
	Block   netip.Prefix       `json:"block,omitzero"`  // blocked prefix that causes the drops, if any
	Cause   string             `json:"cause,omitempty"` // cause of that block, such as dictionary
	Drops   uint64             `json:"drops,omitempty"` // number of packets that the blocking entry dropped
}

// Listed is one block table entry in a /v1/list response, together with its usage statistics.
type Listed struct {
	block.Listed
	Drops uint64 `json:"drops"` // packets dropped since the prefix was installed in the kernel

	// By is the user who created an allowlist entry. It is empty for other kinds of entries, and for allowlist entries
	// created on another host or by an older agent.
	By       string    `json:"by,omitempty"`
	Used     uint64    `json:"used,omitempty"`     // blocks averted by an allowlist entry, counted once per client and hour
	LastUsed time.Time `json:"last_used,omitzero"` // when an allowlist entry last averted a block

	// Activity is the blocked client's accepted mail and logins; nil if it has neither and no peer knows it. For a
	// network, it is the sum of its blocked clients.
	Activity *Activity `json:"activity,omitempty"`
}

// Activity is the accepted mail and the successful logins of a client. The counts cover the time for which the agent
// has had a score for the client, and may be 0 if only a date is known.
type Activity struct {
	Accepted  uint32    `json:"accepted"`            // number of accepted messages
	Logins    uint32    `json:"logins"`              // number of successful logins
	LastMail  time.Time `json:"last_mail,omitzero"`  // start of the last UTC day with accepted mail
	LastLogin time.Time `json:"last_login,omitzero"` // start of the last UTC day with a successful login

	KnownToPeers bool `json:"known_to_peers,omitempty"` // whether a peer has reported the client as a known sender
}

// List is one page of block table entries, the response to GET /v1/list. It holds the newest matching entries, at most
// 100,000. To get the next page, pass the Next field as the "after" parameter. On later pages, the Total and LeftOut
// fields only indicate whether more entries follow.
type List struct {
	Entries []Listed `json:"entries"`            // matching entries on this page, newest first
	Total   int      `json:"total"`              // number of matching entries
	LeftOut int      `json:"left_out,omitempty"` // number of matching entries omitted from Entries
	Next    string   `json:"next,omitempty"`     // cursor for the next page; empty on the last page
}

// Lookup is the response to GET /v1/lookup. It collects everything known about an address, for a support ticket. It
// never contains the access key of a DNSBL.
type Lookup struct {
	Address   netip.Addr     `json:"address"`             // IP address that was looked up
	Node      string         `json:"node"`                // name of this node
	Now       time.Time      `json:"now"`                 // time of the response, by the agent's clock
	Decision  block.Decision `json:"decision"`            // whether the IP address is blocked, and by which entry
	Words     string         `json:"words"`               // the blocking decision as a sentence
	Lists     []ListAnswer   `json:"lists"`               // result of each DNSBL and DNSWL
	Sum       float64        `json:"sum"`                 // total points from all lists
	Threshold float64        `json:"threshold"`           // score at which a client is blocked
	RDNS      string         `json:"rdns"`                // reverse DNS result: verified, none, mismatch or temporary
	Names     []Name         `json:"names,omitempty"`     // up to 8 names from PTR records
	Allowed   string         `json:"allowed,omitempty"`   // rule that exempts the address from automatic blocks
	Owner     *Owner         `json:"owner,omitempty"`     // AS and country of the address
	AbuseIPDB *AbuseIPDB     `json:"abuseipdb,omitempty"` // AbuseIPDB's record of the IP address, if `abuseipdb` is configured
	Warnings  []string       `json:"warnings,omitempty"`  // caveats, such as that no DNSBL was queried
}

// Reputation is the response to GET /v1/reputation. It holds the DNSBL status of the site's own addresses, the changes
// in the last year, and all past listings.
type Reputation struct {
	Now      time.Time          `json:"now"`             // time of the response, by the agent's clock
	Own      []OwnAddress       `json:"own"`             // monitored addresses, listed ones first
	Events   []ReputationEvent  `json:"events"`          // listing changes, newest first
	Listings []OwnListing       `json:"listings"`        // listing periods, newest first
	About    *OwnAddressDetails `json:"about,omitempty"` // details of the address, if a single one was queried
}

// OwnAddress is one of the site's own addresses, which the agent monitors on DNSBLs.
type OwnAddress struct {
	Address netip.Addr      `json:"address"`         // monitored IP address of this site
	Asked   time.Time       `json:"asked,omitzero"`  // time of the last DNSBL query
	Next    time.Time       `json:"next,omitzero"`   // time of the next DNSBL query
	Lists   []OwnListStatus `json:"lists"`           // last known result of each DNSBL
	Fit     string          `json:"fit,omitempty"`   // suitability for a customer: yes, wait, no or unknown
	Words   string          `json:"words,omitempty"` // summary of the address's DNSBL history, as a sentence
}

// OwnListStatus is the last known result of one DNSBL for an address. If the latest query failed, the Why field holds
// the reason.
type OwnListStatus struct {
	ListAnswer
	Since   time.Time `json:"since,omitzero"`   // when the DNSBL first returned this result
	Checked time.Time `json:"checked,omitzero"` // when the DNSBL last returned this result
}

// ReputationEvent is a change in the DNSBL listing of one of the site's own addresses.
type ReputationEvent struct {
	Time    time.Time    `json:"time"`            // when the agent observed the change
	Address netip.Addr   `json:"address"`         // IP address of this site whose listing changed
	List    string       `json:"list"`            // DNSBL whose listing changed
	What    string       `json:"what"`            // one of listed, delisted, changed
	Codes   []netip.Addr `json:"codes,omitempty"` // return codes (A records) from the DNSBL
	Words   string       `json:"words,omitempty"` // description of the listing
	TXT     string       `json:"txt,omitempty"`   // TXT record returned by the DNSBL
}

// Name is a host name from the PTR record of an address. It is trustworthy only if it resolves back to that address.
type Name struct {
	Name     string `json:"name"`     // host name in the PTR record
	Verified bool   `json:"verified"` // whether the name resolves back to the address
}

// ListAnswer is the result of looking up an address on one DNSBL or DNSWL.
type ListAnswer struct {
	Zone   string       `json:"zone"`            // DNS zone of the list, without its access key
	Says   string       `json:"says"`            // result: listed, welcome, neutral, clean, unknown or no_ipv6
	Codes  []netip.Addr `json:"codes,omitempty"` // return codes (A records) from the list
	Points float64      `json:"points"`          // points that the result adds to the score
	Words  string       `json:"words,omitempty"` // description of the result
	TXT    string       `json:"txt,omitempty"`   // TXT record returned by the list
	Page   string       `json:"page,omitempty"`  // URL of the list's lookup and delisting page
	Why    string       `json:"why,omitempty"`   // reason why the result is unknown
}

// Why is the response to GET /v1/why, which explains the decision for a prefix.
type Why struct {
	Prefix   netip.Prefix   `json:"prefix"`            // IP address or network that was queried
	Decision block.Decision `json:"decision"`          // whether the prefix is blocked, and by which entry
	Words    string         `json:"words"`             // the blocking decision as a sentence
	Drops    uint64         `json:"drops"`             // packets dropped by the entry that blocks the prefix
	Owner    *Owner         `json:"owner,omitempty"`   // AS and country of the prefix
	Now      time.Time      `json:"now"`               // time of the response, by the agent's clock
	Entries  []block.Entry  `json:"entries,omitempty"` // entries that cover the prefix, whether in effect or not
	// Evidence is what the logs showed about the client up to the time it was blocked.
	Evidence *Evidence `json:"evidence,omitempty"`
	Known    *Evidence `json:"known,omitempty"` // evidence that the logs currently show about the client
	// Grounds summarizes the evidence for the automatic block that applies, and is available on every node. It is nil
	// if the block was created or relayed by a release that does not support such summaries.
	Grounds  *Grounds `json:"grounds,omitempty"`
	Lists    string   `json:"lists,omitempty"`    // recent DNSBL results for the client
	Before   string   `json:"before,omitempty"`   // DNSBL results obtained before the connection was accepted
	Ports    []uint16 `json:"ports,omitempty"`    // ports that the block closes
	Waits    string   `json:"waits,omitempty"`    // description of how the client is delayed during a flood
	NoWait   string   `json:"no_wait,omitempty"`  // reason why the client is never delayed in a flood
	History  []Audit  `json:"history,omitempty"`  // audit trail of the prefix
	Unblock  string   `json:"unblock,omitempty"`  // description of what an unblock would do
	Parole   string   `json:"parole,omitempty"`   // the client's last and next trial, as text
	Page     string   `json:"page,omitempty"`     // URL of the page that explains the block to the sender
	Warnings []string `json:"warnings,omitempty"` // caveats, such as an exemption or a change that is not enforced yet

	// Probation has the client's last and next trial; nil unless a single client is blocked because of a score.
	Probation *Probation `json:"probation,omitempty"`
	// Activity is the client's accepted mail and logins; nil if it has neither and no peer knows it.
	Activity *Activity `json:"activity,omitempty"`
	// EnforcedBy lists the peers that enforce the block while this node is in a dry run or switched off.
	EnforcedBy []string `json:"enforced_by,omitempty"`
	// PassReason is the reason why this node does not drop the packets of the blocked client, such as a dry run. It is
	// also part of `words`, and one of the `warnings`.
	PassReason string `json:"passes,omitempty"`
	// Unshared is set if the peers do not have the block, because this node made it with `cluster.share_blocks: false`.
	Unshared bool `json:"unshared,omitempty"`

	Shortened string `json:"shortened,omitempty"` // why a new installation shortened the block; set only by releases up to 0.4.0
}

// Evidence explains the score of a source, with event counts and a few log lines without personal data.
type Evidence struct {
	Prefix    netip.Prefix      `json:"prefix"`            // client or network that the evidence is about
	Words     string            `json:"words"`             // summary of the evidence as text
	Score     float64           `json:"score"`             // points in the highest-scoring category
	Threshold float64           `json:"threshold"`         // score at which a client is blocked
	Counts    map[string]uint32 `json:"counts,omitempty"`  // number of log events by kind
	Accepted  uint32            `json:"accepted"`          // count of accepted messages minus spam, decaying over time
	First     time.Time         `json:"first,omitzero"`    // time of the first offense
	Last      time.Time         `json:"last,omitzero"`     // time of the latest offense
	Samples   []string          `json:"samples,omitempty"` // example log lines
	Reason    string            `json:"reason,omitempty"`  // the rules that contributed the most points
	Sums      []Sum             `json:"sums,omitempty"`    // score breakdown by category, highest first
}

// Grounds is the decoded evidence summary of an automatic block. It contains no log lines.
type Grounds struct {
	Words  string      `json:"words"`            // summary of the evidence as text
	Reason string      `json:"reason,omitempty"` // the rules that contributed the most points
	Sum    *Sum        `json:"sum,omitempty"`    // breakdown of the score that caused the block
	Lists  []BlockList `json:"lists,omitempty"`  // DNSBLs that contributed to the block
}

// BlockList is a DNSBL that lists a blocked source.
type BlockList struct {
	Number uint16 `json:"number"`         // numeric ID of the DNSBL
	Name   string `json:"name,omitempty"` // name of the DNSBL; empty if this node does not know it
	Page   string `json:"page,omitempty"` // URL of the list's delisting page
}

// Words returns the name of the list, or a placeholder with its number if the name is unknown.
func (l *BlockList) Words() string {
	if l.Name == "" {
		return fmt.Sprintf("unknown DNSBL (ID %d)", l.Number)
	}
	return l.Name
}

// Sum is the breakdown of a source's score in one category of offence.
type Sum struct {
	Charge string  `json:"charge"`           // category of offense
	Points float64 `json:"points"`           // total points in the category
	Before float64 `json:"before,omitempty"` // points that the client had before its first offense
	Rules  []Rule  `json:"rules,omitempty"`  // points contributed by each scoring rule
	Faded  float64 `json:"faded,omitempty"`  // points that have decayed over time
	Words  string  `json:"words"`            // score breakdown as text
}

// Rule holds the points that one scoring rule contributed to a source's score.
type Rule struct {
	Rule   string  `json:"rule"`   // name of the scoring rule
	Times  uint32  `json:"times"`  // number of times that the rule matched
	Points float64 `json:"points"` // total points that the rule contributed
}

// Audit is one record in the audit trail of an address.
type Audit struct {
	Time   time.Time    `json:"time"`             // when the action was recorded
	Who    string       `json:"who"`              // user or peer that performed the action, or "agent"
	Action string       `json:"action"`           // such as block, unblock, allow, or spare for an exemption
	Prefix netip.Prefix `json:"prefix,omitzero"`  // IP address or network that the action applied to
	Detail string       `json:"detail,omitempty"` // details as text, such as the evidence or the operator's comment
}

// By returns the user or peer that performed the action, for display.
func (a *Audit) By() string {
	if a.Who == "the check of the blocked sender" {
		return "the self-service check"
	}
	return a.Who
}

// BlockRequest requests a block or a change to the allowlist.
type BlockRequest struct {
	Prefix string `json:"prefix"` // IP address or CIDR range; for the allowlist also spf:NAME, domain:NAME or host:NAME
	// For is the duration of the entry, or "forever". By default, a block lasts for `block.for`, and an allowlist entry
	// does not expire.
	For    string `json:"for,omitempty"`
	Reason string `json:"reason,omitempty"` // operator's comment, which is not replicated
}

// UnblockRequest lifts the blocks of the given prefixes, or all blocks that the Cause, Since or All field selects. The
// Hold field is the grace period, during which no automatic block is created: one hour if empty, and none if "0s".
type UnblockRequest struct {
	Prefixes []string `json:"prefixes"`         // IP addresses or CIDR ranges to unblock; empty with Cause, Since or All
	Hold     string   `json:"hold,omitempty"`   // grace period without automatic blocks: 1h by default, at most 30d, or "0s"
	Reason   string   `json:"reason,omitempty"` // operator's comment, which is not replicated
	Allow    string   `json:"allow,omitempty"`  // duration for which to also allowlist the prefixes, or "forever"
	Ticket   string   `json:"ticket,omitempty"` // ticket number for the audit trail; required on the helpdesk socket
	Person   string   `json:"person,omitempty"` // name of the staff member, for the audit trail

	Cause string    `json:"cause,omitempty"` // select the blocks that have this cause
	Since time.Time `json:"since,omitzero"`  // select blocks that started at or after this time
	All   bool      `json:"all,omitempty"`   // select all blocks, including manual ones
	Count bool      `json:"count,omitempty"` // count the selected blocks without lifting them
}

// OffRequest is the body of POST /v1/off, which disables packet dropping.
type OffRequest struct {
	Reason string `json:"reason,omitempty"` // operator's comment, which the status shows while filtering is off
}

// Done is the response to a request that changes something, such as a block or an unblock.
type Done struct {
	Words   string         `json:"words"`             // outcome of the request as a sentence
	Results []block.Result `json:"results,omitempty"` // effect of each block, unblock or allowlist change
	Senders []Sender       `json:"senders,omitempty"` // DNS-based allowlist entries that were added or removed
	Total   int            `json:"total,omitempty"`   // number of blocks that a bulk unblock lifted or would lift

	Cluster *Confirmation `json:"cluster,omitempty"` // which peers confirmed an unblock; nil without a cluster
}

// Error is an error response of the API.
type Error struct {
	Status int    `json:"-"`              // HTTP status code
	Text   string `json:"error"`          // description of the error
	Hint   string `json:"hint,omitempty"` // advice on how to fix the error
}

func (e *Error) Error() string { return e.Text }

// HintText returns advice on how to resolve the error.
func (e *Error) HintText() string { return e.Hint }
