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
//	stolen_logins.go  takes back what a stolen password has earned
//
// The rules:
//
//	offence.go, logins.go              select the rule for an offence
//	repeats.go, name_cycling.go        when a repeated name counts again
//	credit.go                          accepted mail and logins; senderactivity.go lists who has credit
//	greylisting.go, correspondents.go  unknown recipients that are excused
//	recipients.go                      the judgement of recipients, for the allowance and storms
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
// Storage has no rules. The files table_*.go hold the data in memory, and store_*.go encode it. migrate.go
// converts the records of old state files.
//
// # Periods and restarts
//
// The users, domains and recipients behind an exemption are counted over the last 64 to 128 hours. On a node with
// peers, the exemption overrides existing blocks from the next refresh of the allowlist, normally within five seconds.
//
// Scores, complaints and the evidence for exemptions are stored. A restart of the agent has these effects:
//
//   - The count of a relay's unknown recipients since its last delivery starts again. The hour without a delivery,
//     which ends its exemption, starts with the first of them.
//   - The peers' points for a source count again with their next report, even for recipients that the source tried on
//     this node before the restart.
//   - A block that was waiting for a PTR lookup is made, but its explanation has only counts, and no points by rule.
//   - Exemptions from the peers' one-hour blocks for a guessed account are decided again, from the logins up to the
//     restart.
//
// # Limits that the manual omits
//
//   - A block leaves at most 80 of the slowly decaying points. A lift leaves half of the points, at most 50.
//   - For a known source, a pause of at least ten seconds restores one free repeat for every three seconds.
//   - In the score of a network, a name counts once for all its sources, and a new login name counts double.
//   - The history of offences is kept for 32,768 sources. Those with mail or logins are replaced last, and a source
//     that loses its history keeps its points.
//   - Four million rejected names are remembered. Then the half that has been unused for longest is forgotten.
//   - A relay loses its exemption after 200 unknown recipients and an hour without a delivery.
//   - An unknown recipient that the server accepts has credit until it bounces. It can keep the credit if the agent
//     restarts, or if it is the only recipient and its first delivery attempt takes over 30 minutes.
//
// # The logs that were used for tuning
//
// The rules were tuned on eight logs of Postfix, Exim and Dovecot hosts, with 463,699 lines, 722 model-labelled
// attackers and 45,427 offences. Most of the hosts are small, and one log has half of the offences. One log omits
// ports, so its count of lost messages is an upper bound.
//
// To evaluate the rules on a log, run replay with --no-dns --trust-lists, and repeat it without the lines that earlier
// blocks would have prevented. ctl/manual/benchmarks.md has the rest of the method.
//
// The logs come from the GitHub repositories A1essandr0/postfix_log_parser, Artik292/DDoS-aizsardzi-bas-veidi-ak19192,
// Correba/T206, IchikyOtsu/l2-10.ephec-ti.be, kdent/postfix_log_analysis, louisitvn/pflgviewer, taka19hiro/jivagoo and
// teliten/log.plemma.
package score
