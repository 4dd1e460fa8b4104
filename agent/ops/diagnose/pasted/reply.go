package pasted

import (
	"regexp"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file tells what the reply of a rejection shows about its server and its client.

// IsUnattributed reports whether r is an SMTP reply that does not show which server has sent it.
func (r Rejection) IsUnattributed() bool {
	isLogLine := r.Kind != maillog.None
	return !r.By.Known() && !r.NoResponse && !isLogLine && !r.IsRejectMessage()
}

var (
	// These match the reject message of mxshield. The second captures its server and its client.
	rejectMessagePattern = lazyRegexp(`\bhas blocked mail from .{7,100} since [\d-]+ [\d:]+ UTC because `)
	rejectMessageHosts   = lazyRegexp(hostNameExpr + ` has blocked mail from (?:\S+ \(the network of )?` + addrExpr +
		`\)? since `)

	yourServerPattern = lazyRegexp(`(?i)\b(?:your|sending) (?:ip|server|host|mta)\b`)
	reputationPattern = lazyRegexp(`(?i)black ?list|block ?list|blocked|banned|listed|reputation|unsolicited|too many`)
)

// IsRejectMessage reports whether the reply is the one that mxshield sends to blocked senders if tell_blocked is set.
func (r Rejection) IsRejectMessage() bool { return rejectMessagePattern().MatchString(r.Reply) }

// RejectMessageHosts returns the server and the client that the reject message of mxshield names. They are zero for
// any other reply.
func (r Rejection) RejectMessageHosts() (server, client Host) {
	if m := rejectMessageHosts().FindStringSubmatch(r.Reply); m != nil {
		return parseHost(m[1]), parseHost(m[2])
	}
	return server, client
}

// BlamesClient reports whether the reply is about the reputation of the sending server. namesClient is set if the reply
// has the address of that server.
func (r Rejection) BlamesClient(namesClient bool) bool {
	return (namesClient || yourServerPattern().MatchString(r.Reply)) && reputationPattern().MatchString(r.Reply)
}

// RelayDenialPattern matches the phrases with which MTAs deny relaying.
var RelayDenialPattern = regexp.MustCompile(`(?i)\brelay(?:ing)? (?:\w+ )?` +
	`(?:denied|prohibited|not (?:permitted|allowed))|\b(?:unable to|not(?: permitted to| allowed to)?) relay\b`)

var dnsblReplyPattern = regexp.MustCompile(`(?i)blocked using|black ?list|block ?list|listed (?:at|by|in|on) |` +
	`\b(?:rbl|dnsbl)\b|spamhaus|blocked by [\w-]+\.[\w.-]*[a-z]{2}\b`)

// IsDNSBLErrorReply reports whether a reply names a DNSBL and then quotes an error message of that list.
func IsDNSBLErrorReply(reply string) bool {
	at := dnsblReplyPattern.FindStringIndex(reply)
	return at != nil && maillog.IsDNSBLError([]byte(reply[at[0]:]))
}
