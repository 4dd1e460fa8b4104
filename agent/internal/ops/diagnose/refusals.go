package diagnose

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// logged reads lines in which a mail server says whom it refused itself.
func logged(text string) (list []Refusal) {
	parser := maillog.New(maillog.Options{MaxPending: 64})
	for _, line := range logLines(text, parser) {
		if r, ok := filtered(line); ok && len(list) < maxFinds {
			list = append(list, r)
			continue
		}
		var e maillog.Event
		if len(list) == maxFinds || !parser.Parse([]byte(line), time.Now(), &e) || !refuses(e.Kind) || bytes.Contains([]byte(line), remark) {
			continue
		}
		r := Refusal{Whom: Host{Addr: e.Source}, Reply: replyIn(line), Kind: e.Kind}
		if m := loggedBy().FindStringSubmatch(line); m != nil {
			r.By.Name = strings.ToLower(m[1])
		}
		list = append(list, r)
	}
	return list
}

// logLines returns the lines that begin with a stamp, each with those behind it: a mail program may have wrapped them.
func logLines(text string, parser *maillog.Parser) (lines []string) {
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if _, ok := parser.Stamp([]byte(line), time.Now()); ok {
			lines = append(lines, line)
		} else if n := len(lines); n > 0 && len(lines[n-1]) < maxLine {
			lines[n-1] += " " + line
		}
	}
	return lines
}

// remark is what Exim notes about a client whose mail it may take all the same.
var remark = []byte("no host name found for IP address")

const maxLine = 4096

// filterLog is what Rspamd writes about a message that it wants refused (log_format in its conf/logging.inc).
var filterLog = pattern(`rspamd_task_write_log: .*\bip: \[?([0-9a-fA-F.:]+).*\(default: [TF] \((reject|soft reject|greylist)\)`)

// filtered reads a line of a spam filter.
func filtered(line string) (r Refusal, ok bool) {
	m := filterLog().FindStringSubmatch(line)
	if m == nil {
		return r, false
	}
	r.Kind = maillog.SpamReject
	if m[2] != "reject" {
		r.Kind = maillog.Greylisted
	}
	r.Whom.Addr, ok = address(m[1])
	return r, ok
}

// loggedBy is the host in the header that syslog writes (RFC 3164, RFC 3339 stamps): "Mar  2 10:00:01 mx1 postfix/smtpd[12]: ".
var loggedBy = pattern(`^\s*(?:<\d+>1? ?)?(?:[A-Z][a-z]{2} [ \d]\d [\d:]{8}|\d{4}-\d\d-\d\dT\S+) ([\w.-]+) [\w./-]+(?:\[\d+\])?: `)

func refuses(k maillog.Kind) bool {
	switch k {
	case maillog.UnknownRecipient, maillog.DNSBLReject, maillog.RelayDenied, maillog.NoRDNS, maillog.HeloReject, maillog.SenderReject,
		maillog.RateLimit, maillog.Greylisted, maillog.SpamReject, maillog.Trap, maillog.TooManyErrors, maillog.ProtocolError, maillog.AuthFailure:
		return true
	}
	return false
}

const (
	inBrackets = `\.? ?[\[(] ?((?:ipv6:)?[0-9a-f][0-9a-f.:]+)[\])]` // "mx.example.org[192.0.2.1]" and "mx.example.org. (192.0.2.1"
	addrOnly   = `((?:\d{1,3}\.){3}\d{1,3}|(?:[0-9a-f]{0,4}:){2,7}[0-9a-f]{0,4})`
)

// others are the places where a bounce or a log names the host that was to take the mail.
var others = compile(
	// Postfix, Exim
	`\bhost:? `+hostForm+inBrackets,
	// GMX
	`\bhost:? `+hostForm+`(?: \(`+addrOnly+`\))?`,
	// Courier
	hostForm+inBrackets+`: (?:rcpt to|mail from|data|<<<)`,
	// Postfix
	`\b(?:connect to|connected to|conversation with|connection with|timed out with|while talking to|session with) `+hostForm+inBrackets,
	// Sendmail
	`\b(?:while talking to|timed out with|refused by|during user open with) `+hostForm,
	// Gmail
	`\bfor the (?:recipient )?domain \S+ by `+hostForm+inBrackets,
	// Gmail, when nobody answered
	`\[(?:\(\d+\) )?`+hostForm+`\.? \[?`+addrOnly+`\]?(?::\d+)?: `,
	// Exchange Online, about each try
	`\bserver at `+hostForm+`(?: \(`+addrOnly+`\))? returned`,
	`\[LastAttemptedServerName=`+hostForm+`\](?: \[LastAttemptedIP=`+addrOnly+`)?`,
	// RFC 3464, section 2.3.5
	`\bremote-mta: ?(?:dns; ?)?`+hostForm+`(?:`+inBrackets+`)?`,
	// Gmail
	`\bremote-mta: ?(?:dns; ?)?`+hostForm+`\. \(`+addrOnly+`, the server for`,
	// Exchange
	`@\S+ `+hostForm+` (?:remote server returned|#?<|#\d)`,
	// Exchange 2007 to 2013
	`#<`+hostForm+` #\d`,
	// Exchange Online
	`\b(?:remote server|remoteserver|serveur distant|servidor remoto|server remoto|externe server) ?: `+hostForm,
	// Sun Messaging Server
	`\bremote system: dns; ?`+hostForm,
	// Exchange Online
	hostForm+` (?:rejected your message to|gave this error|hat ihre nachricht an|hat diesen fehler ausgegeben|hat folgenden fehler|a rejeté votre message|a généré cette erreur|a renvoyé cette erreur)`,
	// qmail
	addrOnly+` does not like (?:recipient|sender)`,
	// qmail with patches
	`\bremote host `+addrOnly+` said`,
	// qmail
	`\bconnected to `+addrOnly+` but `,
	`\bgiving up on `+addrOnly,
	// Exim's log
	`(?:=>|->|\*\*|==) \S+ (?:[A-Z]+=\S+ |<\S+> )*H=`+hostForm+` \[`+addrOnly+`\]`,
	// the logs of Postfix and Sendmail
	`\brelay=`+hostForm+inBrackets,
	// OpenSMTPD's log
	`\brelay="`+addrOnly+` \(`+hostForm+`\)`,
)

func compile(forms ...string) (list []func() *regexp.Regexp) {
	for _, f := range forms {
		list = append(list, pattern(`(?i)`+f))
	}
	return list
}

// told reads what a text says about hosts that refused mail, or did not answer. reporter is the host that wrote it.
func toldRefusal(flow, reporter string) (list []Refusal) {
	for _, form := range others {
		for _, m := range form().FindAllStringSubmatchIndex(flow, maxFinds) {
			h := hostAt(flow, m)
			if h.Known() && !strings.HasSuffix(flow[:m[0]], "system at ") { // Postfix about itself
				list = add(list, Refusal{By: h, Reply: replyIn(after(flow, m[1])), Silent: silent(flow, m[0], m[1])})
			}
		}
	}
	reply := replyIn(flow)
	for i := range list {
		if list[i].Reply == "" && !list[i].Silent {
			list[i].Reply = reply
		}
	}
	list = slices.DeleteFunc(list, func(r Refusal) bool { return r.Reply == "" && !r.Silent }) // it took the mail, or something else
	if len(list) > 1 {
		list = slices.DeleteFunc(list, func(r Refusal) bool { return expired().MatchString(r.Reply) })
	} else if len(list) == 1 && expired().MatchString(list[0].Reply) {
		list[0].By = Host{}
	}
	own := ownMailbox().FindString(flow)
	switch {
	case len(list) > 0:
	case own != "":
		list = []Refusal{{By: Host{Name: reporter}, Reply: cmp.Or(reply, own)}}
	case reply != "", noAnswer().MatchString(flow):
		list = []Refusal{{Reply: reply, Silent: reply == ""}}
	}
	for i := range list {
		r := &list[i]
		r.Named, r.Silent = addrsIn(r.Reply), r.Silent || gaveUp().MatchString(r.Reply)
	}
	return list
}

// gaveUp is what a sender's own mail server writes in the form of an answer when it got none: the codes of RFC 3463, section 3.5, and
// those of Exchange Online.
var gaveUp = pattern(`(?i)\b4\.4\.1\b|\b[45]\.4\.(?:7|316|317)\b|\b(?:unable to|cannot|could not) connect\b|connection (?:timed out|refused)|message (?:expired|delayed)`)

// expired is what Exchange says in the name of a host of its own, when the other one never answered.
var expired = pattern(`(?i)message (?:expired|delayed)`)

// took is how logs say that a host took a message: Postfix and Sendmail, OpenSMTPD, Exim.
var took = compile(
	`\brelay=`+hostForm+`(?:`+inBrackets+`)?[^()]* stat(?:us)?=sent\b`,
	`\brelay="`+addrOnly+` \(`+hostForm+`\)"[^()]* stat="250`,
	`(?:=>|->) \S+ (?:[A-Z]+=\S+ |<\S+> )*H=`+hostForm+` \[`+addrOnly+`\]`,
)

// takenBy returns the host that took a message, if the text tells of one.
func takenBy(flow string) (h Host) {
	for _, form := range took {
		if m := form().FindStringSubmatchIndex(flow); m != nil {
			return hostAt(flow, m)
		}
	}
	return h
}

// ownMailbox is what a mail server writes when it looked for a mailbox itself: Exchange, and Postfix's local, virtual and pipe.
var ownMailbox = pattern(`RESOLVER\.\w+\.\w+|>: unknown user: "|>: user unknown`)

// hostAt returns the host that the groups of a match name. They are a name and an address, in any order, or one of them.
func hostAt(flow string, match []int) (h Host) {
	for i := 2; i < len(match); i += 2 {
		if match[i] < 0 {
			continue
		}
		word := flow[match[i]:match[i+1]]
		if a, ok := address(word); ok {
			h.Addr = a
		} else if name, ok := resolve.HostName(word); ok {
			h.Name = name
		}
	}
	return h
}

// add adds what a text says about a host to what it says of it elsewhere.
func add(list []Refusal, r Refusal) []Refusal {
	for i := range list {
		o := &list[i]
		if o.By.Name != "" && o.By.Name == r.By.Name || o.By.Addr.IsValid() && o.By.Addr == r.By.Addr {
			if !o.By.Addr.IsValid() {
				o.By.Addr = r.By.Addr
			}
			if o.By.Name == "" {
				o.By.Name = r.By.Name
			}
			if o.Reply == "" {
				o.Reply = r.Reply
			}
			o.Silent = o.Reply == "" && (o.Silent || r.Silent)
			return list
		}
	}
	if len(list) == maxFinds {
		return list
	}
	return append(list, r)
}

// near is how far behind the name of a host its answer stands.
const near = 500

func after(flow string, at int) string { return flow[at:min(len(flow), at+near)] }

// noAnswer is what mail servers write when they get no connection, or lose it.
var noAnswer = pattern(`(?i)timed? ?out|timeout|no route to host|network is unreachable|connection refused|lost connection|socket error|` +
	`did not accept our requests to connect|able to establish an SMTP connection|not responding|antwortet nicht|zeitüberschreitung|ne répond pas|délai d'attente`)

func silent(flow string, from, to int) bool {
	text := flow[max(0, from-40):min(len(flow), to+120)]
	return noAnswer().MatchString(text) && replyIn(text) == ""
}

// reply is an answer of SMTP: a code, perhaps an enhanced one (RFC 3463), and words.
var (
	reply    = pattern(`(?:^|[\s:;'"<(>#])([45]\d\d(?:[ -]#?[45]\.\d{1,3}\.\d{1,3})?[ :-]+[\pL<\[(].*)`)
	enhanced = pattern(`(?:^|[\s:;'"<(])(#?[45]\.\d{1,3}\.\d{1,3}[ :]+[\pL<\[(].*)`)
	// replyEnd is where the answer is over and the text around it goes on.
	replyEnd = pattern(`(?i) \(in reply to | --[\w=-]{6}| >>> | <<< |\) -+ Transcript|' |'$| (?:final-recipient|last-attempt-date|remote-mta|original message|generating server|reporting-mta|giving up on):?| #SMTP#|; from=<|##|"[.,;}\]]| -> `)
)

const maxReply = 200

// replyIn finds the first answer in a text.
func replyIn(text string) string {
	text = strings.TrimSpace(text)
	m := reply().FindStringSubmatch(text)
	if m == nil {
		m = enhanced().FindStringSubmatch(text)
	}
	if m == nil {
		return ""
	}
	said := m[1]
	if end := replyEnd().FindStringIndex(said); end != nil {
		said = said[:end[0]]
	}
	if len(said) > maxReply {
		said = strings.ToValidUTF8(said[:maxReply], "") + "…"
	}
	return strings.TrimRight(said, " '\")>")
}

// Reply returns the answer of a mail server that a line has, with its code; empty if there is none.
func Reply(line string) string { return replyIn(line) }
