package replay

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// This file defines the results of a replay. Their exported fields make up the output of `replay -o json`.

// simulatedBlock is a block that the agent would have made. It is written as one line of the JSON output.
type simulatedBlock struct {
	Prefix         netip.Prefix `json:"prefix"`
	Cause          block.Cause  `json:"cause"`
	Scope          block.Scope  `json:"scope"`
	BlockedAt      time.Time    `json:"at"`            // time at which the block would have started
	FirstOffence   time.Time    `json:"first"`         // time of the first offence that led to the block
	SecondsToBlock float64      `json:"after_seconds"` // seconds from the first offence to the block
	Until          time.Time    `json:"until"`
	Evidence       string       `json:"evidence"`
	LaterOffences  int          `json:"offences_later"`  // offences on the blocked ports during the block
	Rules          string       `json:"rules,omitempty"` // rules that contributed the most points

	// usageCounts holds the accepted messages and logins of the blocked prefix in all logs. If it is nonzero, the block
	// may be a false positive.
	usageCounts
	AcceptedWhileBlocked int `json:"accepted_while_blocked"` // messages accepted on the blocked ports during the block
	LoginsWhileBlocked   int `json:"logins_while_blocked"`

	// MissingLookups lists the failed or skipped DNS lookups, whose results might have exempted the source.
	MissingLookups []string          `json:"not_asked,omitempty"`
	Trials         []*simulatedTrial `json:"trials,omitempty"`
	Lifted         time.Time         `json:"lifted,omitzero"` // time at which a passed trial ended the block

	reason        string                          // for the text output
	source        netip.Addr                      // address whose offence triggered the block
	isNetwork     bool                            // whether the block covers a network, not just one source
	previous      *simulatedBlock                 // earlier block of the same prefix
	client        blockedClient                   // unless isNetwork is set
	clients       map[netip.Prefix]*blockedClient // if isNetwork is set
	usageBySource map[netip.Prefix]usageCounts    // accepted messages and logins of each source within the block

	isContinuation   bool // whether it begins or ends the firewall of a client that was already blocked
	isFirewalled     bool // whether the client gets no trials on the MX ports
	isStorm          bool // whether a storm led to the block
	laterStormEvents int  // sessions and rejections during such a block that LaterOffences does not count
}

// exemptSource is a source that would have been blocked but for an exemption.
type exemptSource struct {
	Source     netip.Prefix `json:"source"`
	Gate       string       `json:"gate"` // name of the exemption check, see engine.Gate
	Rule       string       `json:"by"`   // rule that exempted the source
	Cause      block.Cause  `json:"cause"`
	ExemptedAt time.Time    `json:"at"` // time at which the source would first have been blocked
	Evidence   string       `json:"evidence"`

	reason string // for the text output
}

// replaySummary holds the totals printed at the end of a replay.
type replaySummary struct {
	Lines            int `json:"lines"`
	Events           int `json:"events"`
	Blocks           int `json:"blocks"`
	BlocksWithMail   int `json:"blocks_with_accepted_mail"`
	ExemptCount      int `json:"never_blocked"` // number of exempt sources
	Logins           int `json:"logins"`        // successful logins of all clients
	Authenticated    int `json:"authenticated_messages"`
	BlocksWithLogins int `json:"blocks_with_logins"`

	// SourcesWithUsage lists the blocked sources with accepted mail or successful logins.
	SourcesWithUsage []sourceWithUsage `json:"blocked_with_mail_or_logins,omitempty"`
	// UnconfirmedDNSBLCounts holds, for each DNSBL, the number of sources that the MTA rejected as listed but the
	// replay did not block. The live agent would block them after confirming the listing, but a replay cannot query
	// past listings.
	UnconfirmedDNSBLCounts map[string]int `json:"blocks_if_listed,omitempty"`
	// Exempt lists the exempt sources in chronological order.
	Exempt []*exemptSource `json:"spared,omitempty"`
	// NotBlocked lists the other clients with the most offences that were never blocked.
	NotBlocked []offender `json:"not_blocked,omitempty"`
	// Comparison holds the totals of the comparison. It is nil without --against.
	Comparison *comparisonSummary `json:"against,omitempty"`
	// Notices holds warnings for the operator, for example about a source that was not blocked because it delivers most
	// of the site's mail.
	Notices        []score.Notice `json:"notices,omitempty"`
	Seconds        float64        `json:"seconds"`
	LinesPerSecond float64        `json:"lines_per_second"`
}
