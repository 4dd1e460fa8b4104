// Package control is the agent's control API, with its types, server and client. It speaks HTTP with JSON over a unix socket.
//
//	GET  /v1/status
//	GET  /v1/list?within=192.0.2.0/24&cause=dictionary&kind=block&origin=mx1&all=1&limit=100&after=...
//	GET  /v1/groups?by=net&sort=drops&limit=20&within=..., or by as, country or cause
//	GET  /v1/writers?prefix=192.0.2.0/24, or as=64496
//	POST /v1/as        {"as": 64496, "for": "6h", "reason": "..."}
//	GET  /v1/why?prefix=192.0.2.7
//	POST /v1/ask       {"text": "news@partner.example"}
//	GET  /v1/top?limit=20&newest=20
//	GET  /v1/lookup?address=192.0.2.7
//	GET  /v1/reputation?address=192.0.2.25&limit=100
//	GET  /v1/history
//	GET  /v1/watch?after=...&wait=50&program=/etc/mxshield/hooks/nft.sh
//	POST /v1/watch/failure {"program": "/etc/mxshield/hooks/nft.sh", "error": "exit status 1"}
//	POST /v1/block     {"prefix": "192.0.2.7", "for": "72h", "reason": "..."}
//	POST /v1/unblock   {"prefixes": ["192.0.2.7"], "hold": "1h", "allow": "30d"}, or {"cause": "dnsbl", "since": "...", "count": true}
//	POST /v1/allow     {"prefix": "192.0.2.0/24", "for": "", "reason": "..."}, or "prefix": "spf:example.org" and the like
//	POST /v1/disallow  {"prefix": "192.0.2.0/24"}
//	GET  /v1/peers
//	GET  /v1/cluster/keys
//	POST /v1/cluster/key {"do": "add", "key": "..."}, {"do": "use", "id": "...", "force": false}, "remove" likewise
//	POST /v1/origin    {"do": "suspend", "node": "mx2"}, "resume" and "clear" likewise
//	POST /v1/off       {"reason": "..."}
//	POST /v1/on        {}
//	POST /v1/notify/test {}
//	POST /v1/complain?reporter=anna with a mail as its body, or ?address=192.0.2.7
//
// Everybody who can open control.sock may do all of this: root, and the group mxshield. Only root may change the cluster's keys.
// On desk.sock root and the group mxshield-desk may ask, and let one address in with a ticket. On complain.sock
// root and the group mxshield-complain may complain, and on watch.sock root and the group mxshield-watch may watch. What somebody may not do is
// answered with 403. The audit trail names the user. Fields may be added, and existing ones keep their names and meaning.
// mxshieldctl -o json prints the same JSON. Times are RFC 3339 in UTC. Errors are {"error": "...", "hint": "..."} with a 4xx or
// 5xx status.
package control

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// DefaultSocket is where the agent listens.
const DefaultSocket = "/run/mxshield/control.sock"

// Status is the answer to status.
type Status struct {
	Version string    `json:"version"`
	Node    string    `json:"node"`
	PID     int       `json:"pid"`
	Started time.Time `json:"started"`
	Now     time.Time `json:"now"`
	DryRun  bool      `json:"dry_run"`
	Off     *Off      `json:"off,omitempty"` // set: nothing is dropped until `on`

	Interfaces []Interface       `json:"interfaces"`
	Ports      Ports             `json:"ports"`
	Blocks     block.Counts      `json:"blocks"`
	Accepted   int               `json:"blocked_with_accepted_mail"` // blocked sources that also had mail accepted
	Packets    map[string]uint64 `json:"packets"`                    // by reason, since the maps were made
	Ended      uint64            `json:"sessions_ended"`             // live sessions of blocked sources, since the agent started
	Inputs     []Input           `json:"inputs"`
	Kernel     []KernelTable     `json:"kernel,omitempty"`
	Events     map[string]uint64 `json:"events"`      // by kind, since the agent started
	Made       map[string]uint64 `json:"blocks_made"` // by cause, by this agent since it started
	Sources    int               `json:"sources"`
	// KnownSenders is how many of the sources have accepted mail to their credit.
	KnownSenders int `json:"known_senders"`

	EventsByMTA map[string]map[string]uint64 `json:"events_by_mta"` // the same events
	SamplesLost uint64                       `json:"samples_lost"`  // of dropped packets, for which the agent was too busy

	State   State             `json:"state"`
	Never   []block.Never     `json:"never"`                // without those of the allows by name
	Uses    map[string]uint64 `json:"allow_uses,omitempty"` // of the config's allows, by prefix: how many blocks each kept away
	Senders []Sender          `json:"senders,omitempty"`
	DNS     *DNS              `json:"dns,omitempty"`     // set: lists are asked, or names
	Own     *OwnCount         `json:"own,omitempty"`     // set: own addresses are watched
	Publish *Publish          `json:"publish,omitempty"` // set: the table is served as a DNS list
	Hold    *Hold             `json:"hold,omitempty"`    // set: dns.before_accept
	Limits  *Limits           `json:"limits,omitempty"`  // absent: new connections are not limited
	Flood   *Flood            `json:"flood,omitempty"`   // set: limits.flood
	Told    *Told             `json:"told,omitempty"`    // set: tell_blocked
	Cluster *ClusterStatus    `json:"cluster,omitempty"`
	Metrics string            `json:"metrics,omitempty"` // where the Prometheus endpoint listens
	Notify  []NotifyWay       `json:"notify,omitempty"`  // how people and hooks get messages
	Feeds   []Feed            `json:"feeds,omitempty"`
	// AbuseIPDB is set if sources are reported there.
	AbuseIPDB *Reported `json:"abuseipdb,omitempty"`
	// Skipped counts what the agent stumbled over, by a fault of its own, and went on after.
	Skipped  map[string]uint64 `json:"skipped,omitempty"`
	Warnings []string          `json:"warnings,omitempty"`
	Notes    []string          `json:"notes,omitempty"` // good to know, and no reason to do anything

	Complaints *Complaints `json:"complaints,omitempty"` // set: somebody complained
	Watchers   []Watcher   `json:"watchers,omitempty"`
	Settings   *Settings   `json:"settings,omitempty"`

	FloodSubmission *Flood `json:"flood_submission,omitempty"` // what Flood tells of the mx ports, of the submission ports
}

// KernelTable is how full a table in the kernel is. exact_v4 and exact_v6 have single addresses and /64s, cidr_v4 and cidr_v6
// the other prefixes.
type KernelTable struct {
	Table    string `json:"table"`
	Entries  int    `json:"entries"`
	Capacity int    `json:"capacity"` // an exact table grows before it is full
}

// Off is who switched the shield off, when and why.
type Off struct {
	Since  time.Time `json:"since"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
}

// Interface is a network interface with the program attached.
type Interface struct {
	Name string `json:"name"`
	Mode string `json:"mode"` // native, tcx, clsact, generic
}

// Ports are the protected ports by group.
type Ports struct {
	MX         []uint16 `json:"mx"`
	Submission []uint16 `json:"submission"`
	Mailbox    []uint16 `json:"mailbox,omitempty"` // IMAP, POP3, ManageSieve: of a server that was found on this host
}

// Input is one log that is read.
type Input struct {
	ID         string    `json:"id"`
	Of         string    `json:"of,omitempty"` // the glob that it is a file of
	State      string    `json:"state"`
	Detail     string    `json:"detail,omitempty"`
	Lag        int64     `json:"lag_bytes"`
	LagSeconds float64   `json:"lag_seconds"` // how old the newest event is that was read, while there is more to read
	Lines      uint64    `json:"lines"`
	Truncated  uint64    `json:"truncated_lines,omitempty"`
	Suppressed uint64    `json:"suppressed_messages,omitempty"`
	Untrusted  uint64    `json:"untrusted_messages,omitempty"` // written by users who are not the MTA's, and ignored
	Dropped    uint64    `json:"dropped_datagrams,omitempty"`
	LastLine   time.Time `json:"last_line,omitzero"`
	LastError  string    `json:"last_error,omitempty"`
}

// Sender is an allow by name: spf:NAME, domain:NAME or host:NAME.
type Sender struct {
	Rule      string    `json:"rule"`
	Preset    bool      `json:"preset,omitempty"` // from the shipped list
	Ranges    int       `json:"ranges"`           // known now; of a domain: addresses proved to belong to it
	Refreshed time.Time `json:"refreshed,omitzero"`
	Next      time.Time `json:"next,omitzero"`
	Error     string    `json:"error,omitempty"`
	Notes     []string  `json:"notes,omitempty"` // what of an SPF record is not taken over, and why

	// Of those that people allowed at run time. They hold on this host alone.
	By     string    `json:"by,omitempty"`
	Reason string    `json:"reason,omitempty"`
	Since  time.Time `json:"since,omitzero"`
	Until  time.Time `json:"until,omitzero"`

	Used     uint64    `json:"used,omitempty"` // how many blocks it kept away, counted once an hour for each source
	LastUsed time.Time `json:"last_used,omitzero"`
}

// OwnCount counts your own addresses that are looked up, and those that are listed.
type OwnCount struct {
	Watched int            `json:"watched"`
	Unknown int            `json:"unknown,omitempty"` // of so many a list has not said lately whether they are on it
	Listed  int            `json:"listed"`
	Lists   map[string]int `json:"lists"` // how many of them each list lists
}

// Publish is the part of status about dns.publish, which serves the block table as a DNS list.
type Publish struct {
	Zone    string `json:"zone"`
	Known   string `json:"known,omitempty"` // the zone of those who are known here
	Listen  string `json:"listen"`
	Queries uint64 `json:"queries"`
	Listed  uint64 `json:"listed"`  // answers that list an address
	Refused uint64 `json:"refused"` // of others than dns.publish.clients
}

// State is the state file.
type State struct {
	Path  string `json:"path"`
	Bytes int64  `json:"bytes"`
	Error string `json:"error,omitempty"` // why the last write failed
}

// Limits are the most new connections a second, and how many may come at once after a pause. 0 means no limit.
type Limits struct {
	SYNPerSource int `json:"syn_per_source"`
	SourceBurst  int `json:"source_burst"`
	SYNTotal     int `json:"syn_total"`
	TotalBurst   int `json:"total_burst"`
}

// Told tells about tell_blocked: blocked senders hear why they are blocked. The numbers count since the agent started.
type Told struct {
	Why     string `json:"why,omitempty"` // nobody hears anything now; absent: they do
	Knocks  uint64 `json:"knocks"`        // connections of blocked sources that the agent was asked about
	Invited uint64 `json:"invited"`       // of these, those that may be answered
	Begun   uint64 `json:"begun"`         // conversations
	Heard   uint64 `json:"heard"`         // of these, those in which the sender heard why
}

// Flood tells about limits.flood: strangers wait while the mail server is full of them.
type Flood struct {
	Since     time.Time `json:"since,omitzero"`        // absent: there is no flood
	Share     float64   `json:"share,omitempty"`       // of the strangers is let in, in each second
	Room      int       `json:"room,omitempty"`        // sessions that the mail server can have at a time, as far as was seen
	Served    int       `json:"served"`                // sessions, when they were counted last
	Waiting   int       `json:"waiting"`               // connections that waited for a process of the mail server then
	Strangers int       `json:"strangers"`             // of both, those of strangers
	Few       bool      `json:"few_sources,omitempty"` // most strangers' sessions are from a handful of addresses: that is no flood
	Known     int       `json:"known"`                 // known senders, who never wait
	Floods    uint64    `json:"floods"`                // since the agent started
	Ended     uint64    `json:"ended"`                 // sessions that were too many for one source, or silent while strangers had all places
	KeptOut   int       `json:"kept_out,omitempty"`    // strangers who have offended, and networks that had too many sessions: they are not let in now
}

// Top is the answer to top: whose packets are dropped now. Rates are packets per second: counted for blocks, and estimated from samples for all else.
type Top struct {
	Now         time.Time          `json:"now"`
	SampleEvery int                `json:"sample_every"`   // one dropped packet of so many is a sample
	Window      string             `json:"window"`         // rates are averages of about this time
	Lost        uint64             `json:"samples_lost"`   // for which the agent was too busy, since it started
	Reasons     map[string]float64 `json:"reasons"`        // rates of all sources
	Talkers     []Talker           `json:"talkers"`        // the loudest first
	Live        *Live              `json:"live,omitempty"` // with "newest"
}

// Talker is a source or blocked network whose packets are dropped.
type Talker struct {
	Source  netip.Prefix       `json:"source"`          // IPv4 /32, IPv6 /64, or a blocked network of which no single source is known
	Rate    float64            `json:"rate"`            // at least
	Error   float64            `json:"error,omitempty"` // how much more it may be
	Reasons map[string]float64 `json:"reasons"`
	Ports   []uint16           `json:"ports"` // 0: out of reach
	Last    time.Time          `json:"last"`
	Block   netip.Prefix       `json:"block,omitzero"` // the entry that decides about it, if one does
	Cause   string             `json:"cause,omitempty"`
	Drops   uint64             `json:"drops,omitempty"` // packets dropped because of that entry, exactly
}

// Listed is one row of list.
type Listed struct {
	block.Listed
	Drops uint64 `json:"drops"` // packets dropped by this prefix since the kernel has it

	// Of allows. What was made on another host, or by an older agent, has no By.
	By       string    `json:"by,omitempty"`
	Used     uint64    `json:"used,omitempty"` // how many blocks it kept away or overruled, counted once an hour for each source
	LastUsed time.Time `json:"last_used,omitzero"`
}

// List is the answer to list. Total counts all matching entries, and Entries has the newest of them. One answer has at most 100,000. To
// get more, ask again with the Next of the answer before as "after". Total and LeftOut then only say whether there are more.
type List struct {
	Entries []Listed `json:"entries"`
	Total   int      `json:"total"`
	LeftOut int      `json:"left_out,omitempty"` // how many matching entries are not in Entries
	Next    string   `json:"next,omitempty"`     // set: there are more
}

// Lookup is the answer to lookup: everything that is known about an address, for a support ticket. It never has the key of a
// list.
type Lookup struct {
	Address   netip.Addr     `json:"address"`
	Node      string         `json:"node"`
	Now       time.Time      `json:"now"`
	Decision  block.Decision `json:"decision"`
	Words     string         `json:"words"` // the decision as a sentence
	Lists     []ListAnswer   `json:"lists"`
	Sum       float64        `json:"sum"` // of all points
	Threshold float64        `json:"threshold"`
	RDNS      string         `json:"rdns"`              // verified, none, mismatch, temporary
	Names     []Name         `json:"names,omitempty"`   // claimed by PTR records, at most 8
	Allowed   string         `json:"allowed,omitempty"` // the rule by which it is never blocked automatically
	Owner     *Owner         `json:"owner,omitempty"`   // of its network
	AbuseIPDB *AbuseIPDB     `json:"abuseipdb,omitempty"`
	Warnings  []string       `json:"warnings,omitempty"`
}

// Reputation is the answer to reputation: what DNS lists say about your own addresses, the changes of the last year, and the listings of all
// years.
type Reputation struct {
	Now      time.Time         `json:"now"`
	Own      []OwnAddress      `json:"own"`             // those that are listed first
	Events   []ReputationEvent `json:"events"`          // the newest first
	Listings []OwnListing      `json:"listings"`        // the newest first
	About    *AboutOwn         `json:"about,omitempty"` // if one address was asked for
}

// OwnAddress is one of your own addresses, which the agent looks up on the DNS lists.
type OwnAddress struct {
	Address netip.Addr    `json:"address"`
	Asked   time.Time     `json:"asked,omitzero"`
	Next    time.Time     `json:"next,omitzero"`
	Lists   []OwnStanding `json:"lists"`
	Fit     string        `json:"fit,omitempty"`   // to be given to a customer: yes, wait, no, unknown
	Words   string        `json:"words,omitempty"` // the same as a sentence, with the listings of the past
}

// OwnStanding is the last known answer of a list. If the list could not be asked the last time, Why has the reason.
type OwnStanding struct {
	ListAnswer
	Since   time.Time `json:"since,omitzero"`
	Checked time.Time `json:"checked,omitzero"`
}

// ReputationEvent is a change of what a list says about one of your own addresses.
type ReputationEvent struct {
	Time    time.Time    `json:"time"`
	Address netip.Addr   `json:"address"`
	List    string       `json:"list"`
	What    string       `json:"what"` // listed, delisted, changed
	Codes   []netip.Addr `json:"codes,omitempty"`
	Words   string       `json:"words,omitempty"`
	TXT     string       `json:"txt,omitempty"`
}

// Name is a reverse name of an address. It is only a claim unless the name leads back to the address.
type Name struct {
	Name     string `json:"name"`
	Verified bool   `json:"verified"`
}

// ListAnswer is the answer of one DNS list about an address.
type ListAnswer struct {
	Zone   string       `json:"zone"`
	Says   string       `json:"says"` // listed, welcome, neutral, clean, unknown, no_ipv6
	Codes  []netip.Addr `json:"codes,omitempty"`
	Points float64      `json:"points"`
	Words  string       `json:"words,omitempty"`
	TXT    string       `json:"txt,omitempty"`  // the list's own text
	Page   string       `json:"page,omitempty"` // where its owner looks it up and asks for removal
	Why    string       `json:"why,omitempty"`  // it is unknown
}

// Why is the answer to why.
type Why struct {
	Prefix   netip.Prefix   `json:"prefix"`
	Decision block.Decision `json:"decision"`
	Words    string         `json:"words"`           // the decision as a sentence
	Drops    uint64         `json:"drops"`           // packets dropped, of the entry that decides
	Owner    *Owner         `json:"owner,omitempty"` // of its network
	Now      time.Time      `json:"now"`
	Entries  []block.Entry  `json:"entries,omitempty"` // that cover it, whether they hold or not
	// Evidence is what the log said about the source up to the block; Known what is known of it now.
	Evidence *Evidence `json:"evidence,omitempty"`
	Known    *Evidence `json:"known,omitempty"`
	// Grounds are why the automatic block that decides was made, as all hosts of the cluster know it. Blocks that a release before them made
	// or passed on have none.
	Grounds  *Grounds `json:"grounds,omitempty"`
	Lists    string   `json:"lists,omitempty"`   // what DNS lists said of the source lately
	Before   string   `json:"before,omitempty"`  // what they said before its connection was accepted
	Ports    []uint16 `json:"ports,omitempty"`   // that the block closes
	Waits    string   `json:"waits,omitempty"`   // "has to wait until ...", "may have to wait: ..."
	NoWait   string   `json:"no_wait,omitempty"` // why they never wait in a flood
	History  []Audit  `json:"history,omitempty"`
	Unblock  string   `json:"unblock,omitempty"` // what an unblock would do
	Parole   string   `json:"parole,omitempty"`  // how a known sender can prove that his block is a mistake
	Page     string   `json:"page,omitempty"`    // URL at which a blocked sender reads why he is blocked
	Warnings []string `json:"warnings,omitempty"`

	Shortened string `json:"shortened,omitempty"` // why the block is shorter than block.for
}

// Evidence is why a source has its score: counts of what it did, and a few log lines without personal data.
type Evidence struct {
	Prefix    netip.Prefix      `json:"prefix"`
	Words     string            `json:"words"`
	Score     float64           `json:"score"`
	Threshold float64           `json:"threshold"`
	Counts    map[string]uint32 `json:"counts,omitempty"`
	Accepted  uint32            `json:"accepted"`
	First     time.Time         `json:"first,omitzero"`
	Last      time.Time         `json:"last,omitzero"`
	Samples   []string          `json:"samples,omitempty"`
	Reason    string            `json:"reason,omitempty"` // the rules that gave the most points
	Sums      []Sum             `json:"sums,omitempty"`   // how the score comes about, the highest first
}

// Grounds are why an automatic block was made. They have no log lines.
type Grounds struct {
	Words  string      `json:"words"`
	Reason string      `json:"reason,omitempty"` // the rules that gave the most points
	Sum    *Sum        `json:"sum,omitempty"`    // how the points come about
	Lists  []BlockList `json:"lists,omitempty"`  // the DNS lists that led to it
}

// BlockList is a DNS list that names a blocked source.
type BlockList struct {
	Number uint16 `json:"number"`
	Name   string `json:"name,omitempty"` // absent: this host does not know the list
	Page   string `json:"page,omitempty"` // where the owner of the address asks the list to remove it
}

// Words names the list.
func (l *BlockList) Words() string {
	if l.Name == "" {
		return fmt.Sprintf("list %d, whose name is not known here", l.Number)
	}
	return l.Name
}

// Sum explains one balance of a source: the points by rule, the balance before its first offence (Before), and what time has
// taken away (Faded).
type Sum struct {
	Charge string  `json:"charge"`
	Points float64 `json:"points"`
	Before float64 `json:"before,omitempty"`
	Rules  []Rule  `json:"rules,omitempty"`
	Faded  float64 `json:"faded,omitempty"`
	Words  string  `json:"words"`
}

// Rule is what one rule of the score made of a balance.
type Rule struct {
	Rule   string  `json:"rule"`
	Times  uint32  `json:"times"`
	Points float64 `json:"points"`
}

// Audit is one line of an address's history.
type Audit struct {
	Time   time.Time    `json:"time"`
	Who    string       `json:"who"`
	Action string       `json:"action"`
	Prefix netip.Prefix `json:"prefix,omitzero"`
	Detail string       `json:"detail,omitempty"`
}

// By says who it was, in words for people: in JSON another host of the cluster is a "node".
func (a *Audit) By() string {
	if name, ok := strings.CutPrefix(a.Who, "node "); ok {
		return "host " + name
	}
	return a.Who
}

// BlockRequest asks for a block or an allow. An empty For means the default: the configured time for a block, and no end for
// an allow. "forever" means no end. An allow may name spf:NAME, domain:NAME or host:NAME instead of a prefix.
type BlockRequest struct {
	Prefix string `json:"prefix"`
	For    string `json:"for,omitempty"`
	Reason string `json:"reason,omitempty"`
}

// UnblockRequest ends the blocks of prefixes, or all blocks that Cause and Since select, or All. Hold is how long no automatic
// block is made afterwards: one hour if empty, "0s" for not at all.
type UnblockRequest struct {
	Prefixes []string `json:"prefixes"`
	Hold     string   `json:"hold,omitempty"`
	Reason   string   `json:"reason,omitempty"`
	Allow    string   `json:"allow,omitempty"` // also allow the prefixes, for this time; "forever" has no end
	// Ticket and Person are the number of a case and who works on it. They stand in the audit trail.
	Ticket string `json:"ticket,omitempty"`
	Person string `json:"person,omitempty"`

	Cause string    `json:"cause,omitempty"`
	Since time.Time `json:"since,omitzero"`  // blocks that began then or later
	All   bool      `json:"all,omitempty"`   // every block, those by hand too
	Count bool      `json:"count,omitempty"` // only say how many these are
}

// OffRequest switches the shield off.
type OffRequest struct {
	Reason string `json:"reason,omitempty"`
}

// Done is the answer to a request that changed something.
type Done struct {
	Words   string         `json:"words"`
	Results []block.Result `json:"results,omitempty"`
	Senders []Sender       `json:"senders,omitempty"` // allows by name that were made or taken back
	Total   int            `json:"total,omitempty"`   // how many blocks an unblock by cause, since or all has ended, or would end

	Cluster *Confirmation `json:"cluster,omitempty"` // of an unblock in a cluster
}

// Error is an error of the agent as the API sends it.
type Error struct {
	Status int    `json:"-"`
	Text   string `json:"error"`
	Hint   string `json:"hint,omitempty"`
}

func (e *Error) Error() string { return e.Text }

// HintText tells what to do about it.
func (e *Error) HintText() string { return e.Hint }
