// Package score keeps a reputation score for each source and decides when one should be blocked. It consumes the events
// of package maillog, DNS results, complaints and the scores of peers, and returns a Verdict. Package engine decides
// whether a verdict becomes a block.
//
//	event -> rule (offence.go, repeats.go, credit.go) -> points (package rules) -> scores (ruleset.go) -> tally.go
//
// A source is an IPv4 address or, by default, an IPv6 /64. It has one score for each category of abuse: dictionary
// attacks, spam, protocol violations and brute force. Offences, such as mail to an unknown recipient, raise a score.
// Accepted mail and logins lower it, and a score below zero is called credit. Scores decay exponentially towards zero.
// A verdict is returned when a score reaches the threshold.
//
// For example, a source that delivers one message has a dictionary score of -24. If it then tries 13 unknown recipients
// at 10 points each, the score passes the default threshold of 100, and the last event yields a verdict.
//
// # Files
//
// The decision:
//
//	score.go       the Scorer, and the path of an event; start here
//	ruleset.go     adds points and lets them decay; slow_decay.go keeps some longer
//	tally.go       adds up all points, and picks the deciding category
//	exemptions.go  sources whose block would affect others; they are found by sharedaddr.go and mailvolume.go
//	trust.go       tests for a legitimate source
//	reset.go       scores after an unblock or a lift
//
// The rules:
//
//	offence.go, logins.go              select the rule for an offence
//	repeats.go, name_cycling.go        when a repeated name counts again
//	credit.go                          accepted mail and logins; senderactivity.go lists who has credit
//	greylisting.go, correspondents.go  unknown recipients that are excused
//	networks.go, ipv6.go               networks of sources, and single addresses within a source
//	peers.go, peer_users.go            what other nodes report
//	complaints.go, dnsresults.go, stalls.go  points that come from no single log line
//
// The explanation:
//
//	evidence.go, breakdown.go  counts and points for the operator
//	summary.go                 the part that peers receive
//	notices.go, misconfig.go   warnings
//
// The data and settings:
//
//	sourcerecord.go, offence_counts.go, names.go  what is known about one source
//	siteprofile.go                                what is known about the site
//	retention.go                                  when that is deleted
//	config.go, tuning.go, clock.go
//
// Storage has no rules. The files table_*.go hold the data in memory, and store_*.go encode it.
package score
