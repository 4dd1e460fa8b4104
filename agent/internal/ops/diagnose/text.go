package diagnose

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// readText reads a pasted text. What a mail server reports and the message that it returns are read apart, because the message has
// whatever its sender has put there.
func readText(text string) Question {
	q, rest := readReport(text)
	for range maxForwards {
		if len(q.Refusals) > 0 || rest == "" {
			break
		}
		// Somebody has forwarded a bounce: what looks like the returned message is the bounce.
		_, rest, _ = strings.Cut(rest, "\n")
		forwarded, more := readReport(rest)
		if rest = more; len(forwarded.Refusals) > 0 || forwarded.Taken.Known() {
			return forwarded
		}
		q.Others, q.Names = merge(q.Others, forwarded.Others), merge(q.Names, forwarded.Names)
		q.To = merge(q.To, forwarded.To)
		for _, a := range forwarded.Addrs {
			if !slices.Contains(q.Addrs, a) && len(q.Addrs) < maxFinds {
				q.Addrs = append(q.Addrs, a)
			}
		}
	}
	return q
}

const maxForwards = 3

// readReport reads a report. message is what it returns.
func readReport(text string) (q Question, message string) {
	report, message := split(text)
	all := message
	report, message = cut(report), cut(message)
	q = Question{Kind: Text, Hops: hops(cut(text)), Addrs: addrsIn(report)}
	flow := strings.Join(strings.Fields(report), " ")
	q.Reporter = reporter(flow)
	q.From = mailboxes(report, envelopeFrom)
	q.From = merge(q.From, mailboxes(message, envelopeFrom))
	q.From = merge(q.From, mailboxes(message, headerFrom))
	if message == "" {
		q.From = merge(q.From, mailboxes(report, headerFrom))
	}
	refused := mailboxes(report, refusedSender)
	q.From = merge(q.From, refused)
	q.From = slices.DeleteFunc(q.From, isDaemon)
	q.To = merge(mailboxes(report, recipients), mailboxes(message, headerTo))
	if q.Reporter != "" || message != "" { // else somebody may have signed above what he quotes
		q.To = merge(q.To, mailboxes(aboveReply(report), alone))
	}
	q.To = slices.DeleteFunc(q.To, func(m string) bool { return slices.Contains(refused, m) })
	if len(q.To) == 0 { // a provider's own words around it
		q.To = slices.DeleteFunc(mailboxes(report, addressed), func(m string) bool { return slices.Contains(q.From, m) })
	}
	if q.Refusals = logged(report); len(q.Refusals) == 0 {
		q.Refusals = toldRefusal(flow, q.Reporter)
	}
	if len(q.Refusals) == 0 {
		q.Taken = takenBy(flow)
	}
	words := withoutReplies(report)
	q.Others = slices.DeleteFunc(mailboxes(words, anyMailbox), func(m string) bool {
		return isDaemon(m) || slices.Contains(q.From, m) || slices.Contains(q.To, m)
	})
	q.Names = names(words, len(q.Refusals) == 0)
	return q, all
}

// returned begins the copy of the message that a bounce brings back. These are the words of Postfix and others (MIME), Exim, qmail,
// GMX, Gmail, OpenSMTPD and Exchange, which translates its own.
var returned = pattern(`(?im)^(?:content-type: *(?:message/rfc822|text/rfc822-headers)|-+ ?this is a copy of |--- below this line is a copy|` +
	`-+ ?the header of the original|-+ ?original message ?-+|-+ ?(?:ursprüngliche nachricht|message d'origine) ?-+|\s*below is a copy of the original|original message headers:|` +
	`ursprüngliche nachrichtenkopfzeilen:|ursprüngliche nachrichtenköpfe:|en-têtes de(?: message d'origine|s? messages? d'origine| l'original) ?:)`)

// maxPart is how much is read of a report, and of the message behind it. What matters stands at their beginnings.
const maxPart = 32 << 10

func cut(text string) string { return strings.ToValidUTF8(text[:min(len(text), maxPart)], "") }

func split(text string) (report, message string) {
	if at := returned().FindStringIndex(text); at != nil && strings.TrimSpace(text[:at[0]]) != "" {
		return text[:at[0]], text[at[0]:]
	}
	return text, ""
}

const (
	hostForm = `((?:[\pL\d_-]+\.)+[\pL\d-]+)`
	mailForm = "([\\pL\\d.!#$%&'*+/=?^_{|}~-]+@(?:[\\pL\\d_-]+\\.)+[\\pL\\d-]+)"
)

var (
	envelopeFrom = pattern(`(?im)(?:^return-path: *<?|^x-postfix-sender: *rfc822; *|^x-envelope-from: *<?|\bmail from: ?<|\b(?:from|F)=<|envelope-from <|a message sent by\s+<|<= )` + mailForm)
	headerFrom   = pattern(`(?im)^(?:from|von|de|da|van): *(?:[^\n<]*<)?` + mailForm)
	headerTo     = pattern(`(?im)^to: *(?:[^\n<]*<)?` + mailForm)
	recipients   = pattern(`(?im)(?:^(?:final|original)-recipient: *rfc822; *|\brcpt to: ?<|\bto=<|\brejected RCPT <|\b[45]\d\d(?:[ -][45]\.\d{1,3}\.\d{1,3})? <|(?:=>|->|\*\*|==) |^\s*"?<)` + mailForm)
	// refusedSender is what Postfix and others answer about the address in MAIL FROM.
	refusedSender = pattern(`(?i)` + mailForm + `>?:? sender address rejected`)
	// alone is how many bounces name a recipient, and how people sign.
	alone = pattern(`(?m)^\s*"?` + mailForm)
	// addressed is how people and providers name the recipient of a message in a sentence, in English, German, French, Spanish, Italian
	// and Dutch. "Reply to" names a sender.
	addressed = pattern(`(?i)(?:messages?|e?-?mails?|delivered|deliver|sent|wrote|nachricht|zugestellt|zustellung|remis|parvenu|distribué|mensaje|correo|entregado|messaggio|consegnato|bericht|bezorgd)` +
		`(?: (?:to|for|an|für|à|pour|a|para|per|aan|voor)):? ["'<(]*` + mailForm)
	anyMailbox = pattern(mailForm)
)

// withoutReplies leaves out paragraphs that are the answer of a mail server. Names in them are those of its own helpers.
func withoutReplies(text string) string {
	parts := slices.DeleteFunc(strings.Split(text, "\n\n"), answerAlone().MatchString)
	return strings.Join(parts, "\n\n")
}

// aboveReply is the part of a text above the first answer of a mail server. A mail address below it may be a signature.
func aboveReply(text string) string {
	if at := firstReply().FindStringIndex(text); at != nil {
		return text[:at[0]]
	}
	return text
}

var (
	answerAlone = pattern(`^\s*[45]\d\d[ -]`)
	firstReply  = pattern(`(?m)(?:^|[\s:;'"<(>#])(?:[45]\d\d[ -]|#?[45]\.\d{1,3}\.\d{1,3}\b)`)
	nameForm    = pattern(hostForm)
	webForm     = pattern(`(?i)\bhttps?://\S+`)
)

// names returns the names of hosts and domains in a text. Those of web pages count only if asked for: bounces link to explanations.
func names(text string, web bool) (list []string) {
	text = anyMailbox().ReplaceAllString(text, " ")
	if !web {
		text = webForm().ReplaceAllString(text, " ")
	}
	for _, s := range nameForm().FindAllString(text, 4*maxFinds) {
		if name, ok := resolve.HostName(s); ok {
			list = merge(list, []string{strings.TrimPrefix(name, "www.")})
		}
	}
	return list
}

func mailboxes(text string, form func() *regexp.Regexp) (found []string) {
	for _, m := range form().FindAllStringSubmatch(text, 4*maxFinds) {
		found = merge(found, []string{strings.Trim(m[1], ".")})
	}
	return found
}

func merge(list, more []string) []string {
	for _, s := range more {
		if len(list) < maxFinds && !slices.ContainsFunc(list, func(o string) bool { return strings.EqualFold(o, s) }) {
			list = append(list, s)
		}
	}
	return list
}

// isDaemon says whether a bounce itself comes from this address.
func isDaemon(mailbox string) bool {
	local, _, _ := strings.Cut(strings.ToLower(mailbox), "@")
	return local == "mailer-daemon" || local == "postmaster" || strings.HasPrefix(local, "microsoftexchange")
}

// reporters are the places where a bounce names the host that wrote it: Postfix, qmail, Exchange in four languages, and every DSN (RFC
// 3464, section 2.2.2).
var reporters = []func() *regexp.Regexp{
	pattern(`(?i)mail system at host ` + hostForm),
	pattern(`(?i)qmail-send program at ` + hostForm),
	pattern(`(?i)(?:generating server|generierender server|serveur de génération|server di generazione|dsn generated by) ?: ` + hostForm),
	pattern(`(?i)reporting-mta: ?dns; ?` + hostForm),
	pattern(`(?i)delivery status notification from ` + hostForm),
	pattern(`(?i)from: (?:mail delivery (?:system|subsystem) )?<?mailer-daemon@` + hostForm),
}

func reporter(flow string) string {
	for _, r := range reporters {
		if m := r().FindStringSubmatch(flow); m != nil {
			if name, ok := resolve.HostName(m[1]); ok {
				return name
			}
		}
	}
	return ""
}

var addrForm = pattern(`(?i)(?:\d{1,3}\.){3}\d{1,3}|[0-9a-f]{1,4}:[0-9a-f:]+:[0-9a-f:.]*`)

func addrsIn(text string) (found []netip.Addr) {
	for _, s := range addrForm().FindAllString(text, 20*maxFinds) {
		a, ok := address(strings.TrimRight(s, ".:"))
		if ok && a.IsGlobalUnicast() && !slices.Contains(found, a) && len(found) < maxFinds {
			found = append(found, a)
		}
	}
	return found
}

// received reads the header that every host puts in front of a message (RFC 5321, section 4.4). The address in brackets is what the host
// saw; the name behind "from" is what its client said.
var (
	received     = pattern(`(?im)^received: +from `)
	nextField    = pattern(`(?m)^[A-Za-z][\w-]*: `)
	receivedBy   = pattern(`(?i)\bby ` + hostForm)
	receivedName = pattern(`(?i)\(` + hostForm + `\.? [\[(]`)
)

func hops(text string) (list []Hop) {
	for _, m := range received().FindAllStringIndex(text, maxFinds) {
		field := text[m[1]:min(len(text), m[1]+maxLine)]
		if end := nextField().FindStringIndex(field); end != nil { // not the indent of the next lines: it may be lost
			field = field[:end[0]]
		}
		line := strings.Join(strings.Fields(field), " ")
		by := receivedBy().FindStringSubmatchIndex(line)
		if by == nil {
			continue
		}
		client := line[:by[0]]
		h := Hop{By: host(line[by[2]:by[3]], "")}
		if addrs := addrsIn(client); len(addrs) > 0 {
			h.From.Addr = addrs[len(addrs)-1]
		}
		if n := receivedName().FindStringSubmatch(client); n != nil {
			h.From.Name, _ = resolve.HostName(n[1])
		} else if word, _, _ := strings.Cut(client, " "); word != "" {
			h.From.Name, _ = resolve.HostName(word)
		}
		list = append(list, h)
	}
	return list
}

func host(name, addr string) (h Host) {
	if a, ok := address(name); ok {
		return Host{Addr: a}
	}
	h.Name, _ = resolve.HostName(name)
	h.Addr, _ = address(addr)
	return h
}
