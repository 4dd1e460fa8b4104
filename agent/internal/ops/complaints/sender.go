package complaints

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// A Complaint is what a text claims.
type Complaint struct {
	// Client is who sent the mail to us. For a provider's feedback report it is not valid.
	Client netip.Addr
	// IDs are the ids that our mail server gave the message. If a filter took it and gave it back, there are several.
	IDs []string
	// MessageID is that of the header, without brackets. Only a feedback report has it: some providers leave our Received lines out.
	MessageID string
	// Since and At say when it came; zero: the mail does not say. They differ in a feedback report, because the mail may have waited on its way.
	Since, At time.Time
	By        string // the host that wrote so
	// Sender is the one in MAIL FROM when the mail was put into the mailbox; empty: the mail does not say. See Resent.
	Sender string
	// Feedback says that a provider reports mail which came from us. The ids are those of all servers on the way.
	Feedback bool
	NotSpam  bool // the report says that it is no spam
	// Other is what a report means if Client is one of our own addresses after all: the public one of a NAT. nil: there is nothing else.
	Other *Complaint
}

const (
	maxInner  = 10 // lines of own servers above the one that names the client
	maxIDs    = 20
	maxName   = 255 // bytes of a host's name
	maxSender = 320 // bytes of an address
	maxMsgID  = 250 // bytes of a Message-ID
)

// Read reads a complaint. inner says whether an address is one of our own: this host, its filters, other servers of ours. junk says that a user
// has moved the text itself to Junk. Then nothing that its sender has attached can make it a report about others.
func Read(text []byte, inner func(netip.Addr) bool, junk bool) (*Complaint, error) {
	if bytes.HasPrefix(text, []byte("\xd0\xcf\x11\xe0")) {
		return nil, refuse(NoMail, "save it as .eml, or forward it as an attachment", "this is an Outlook file (.msg), and no mail")
	}
	h, body := splitMail(clean(text[:min(len(text), MaxSize)]))
	if !isMail(h) {
		return nil, refuse(NoMail, "give an address, or the whole mail with its header: in most mail programs \"show source\" or \"save as\"", "this is no mail: it has no header")
	}
	var in parts
	in.search(h, bytes.NewReader(body), 0)
	// Microsoft's older reports are no ARF. They add this line to the mail that they are about.
	if in.report != nil || !junk && in.attached.get("x-hmxmroriginalrecipient") != "" {
		return readReport(&in, inner)
	}
	c, err := senderOf(h, inner)
	switch {
	case err != nil && err.Cause == OwnUser && in.attached != nil: // somebody of ours forwards what he complains about
		c, err = senderOf(in.attached, inner)
	case err != nil || junk || !toDesk(h, inner):
	case in.attached != nil:
		return readReport(&in, inner)
	default:
		return nil, refuse(NoComplaint, "to complain about its sender, give his address", "this is a letter to the abuse desk, and no mail is attached to it")
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// toDesk says whether our server took a mail for the abuse desk (RFC 2142). Whoever complains there is no spammer. Below the line that names him
// stands what he has written himself.
func toDesk(h header, inner func(netip.Addr) bool) bool {
	for _, f := range h {
		to := f.value
		switch f.name {
		case "delivered-to", "x-original-to":
		case "received":
			hop := parseReceived(f.value)
			if to = hop.to; hop.client.IsValid() && !inner(hop.client) {
				return isDesk(to)
			}
		default:
			continue
		}
		if isDesk(to) {
			return true
		}
	}
	return false
}

func isDesk(to string) bool {
	local, _, _ := strings.Cut(strings.Trim(to, "<> "), "@")
	return strings.EqualFold(local, "abuse")
}

// readReport reads a report about the attached mail, mostly in the Abuse Reporting Format. Reports from the button of our own users are about
// mail to us. Those of a provider are about mail from us, and most name one of our own addresses. Microsoft's do not since June 2026: they have
// only Feedback-Type, User-Agent and Version.
func readReport(in *parts, inner func(netip.Addr) bool) (*Complaint, error) {
	kind := strings.ToLower(in.report.get("feedback-type"))
	if kind == "auth-failure" { // RFC 6591
		return nil, refuse(NoComplaint, "", "the report is about a failed check of SPF, DKIM or DMARC")
	}
	if in.attached == nil {
		return nil, refuse(NoMail, "", "the report has neither the mail nor its header")
	}
	about := feedback(in)
	about.NotSpam = kind == "not-spam"
	if len(about.IDs) == 0 && about.MessageID == "" {
		return nil, refuse(NoMail, "", "the mail in the report has neither a Received line with an id nor a Message-ID")
	}
	if source := parseAddr(in.report.get("source-ip")); source.IsValid() && inner(source) {
		return about, nil
	}
	c, err := senderOf(in.attached, inner)
	if err != nil { // it does not say that somebody else sent it
		return about, nil
	}
	c.NotSpam, c.Other = about.NotSpam, about
	return c, nil
}

// feedback reads a provider's report about mail from us.
func feedback(in *parts) *Complaint {
	c := &Complaint{Feedback: true}
	if id := strings.Trim(in.attached.get("message-id"), "<> "); len(id) <= maxMsgID && !strings.ContainsAny(id, " <>") {
		c.MessageID = strings.Clone(id)
	}
	c.addTime(parseDate(cmp.Or(in.report.get("arrival-date"), in.report.get("received-date")))) // the older name
	for _, f := range in.attached {
		if f.name == "received" && len(c.IDs) < maxIDs {
			hop := parseReceived(f.value)
			c.addID(hop.id)
			c.addTime(hop.at)
		}
	}
	return c
}

func (c *Complaint) addTime(at time.Time) {
	if at.IsZero() {
		return
	}
	if c.Since.IsZero() || at.Before(c.Since) {
		c.Since = at
	}
	if at.After(c.At) {
		c.At = at
	}
}

// senderOf finds the client that sent a mail to us. That is in the topmost Received line which names an address that is not ours. The lines
// above it are of own servers: of the mailbox server, and of a filter that gives mail back to the mail server. The sender can have written all
// that is below it.
func senderOf(h header, inner func(netip.Addr) bool) (*Complaint, *Refusal) {
	c, own := new(Complaint), 0
	for _, f := range h {
		if f.name == "return-path" && c.Sender == "" && own == 0 { // the program that puts mail into mailboxes writes it on top
			c.Sender = strings.Clone(strings.Trim(f.value[:min(len(f.value), maxSender)], "<> "))
		}
		if f.name != "received" {
			continue
		}
		hop := parseReceived(f.value)
		c.addID(hop.id)
		if hop.authenticated() { // also at home: what is below was written by that user
			return nil, refuse(OwnUser, "`mxshieldctl accounts` shows accounts that may be hacked", "one of your own users had logged in to send this mail")
		}
		if !hop.client.IsValid() || inner(hop.client) {
			if own++; own > maxInner {
				return nil, refuse(Elsewhere, "", "more than %d lines of own servers stand in front of the sender", maxInner)
			}
			continue
		}
		if len(c.IDs) == 0 {
			return nil, refuse(Elsewhere, "was it fetched from a mailbox elsewhere?", "the mail did not come in by SMTP: its Received line has no id")
		}
		c.Client, c.By, c.Since, c.At = hop.client, strings.Clone(hop.by[:min(len(hop.by), maxName)]), hop.at, hop.at
		return c, nil
	}
	if own == 0 {
		return nil, refuse(Elsewhere, "forward it as an attachment; otherwise its header is lost", "the mail has no Received line, so nobody can tell where it came from")
	}
	return nil, refuse(OwnUser, "`mxshieldctl accounts` shows accounts that may be hacked", "the mail came from one of your own hosts or programs")
}

// addID copies the id: thousands of complaints may wait, and none may keep the line that its id stands in.
func (c *Complaint) addID(id string) {
	if id != "" && !slices.Contains(c.IDs, id) {
		c.IDs = append(c.IDs, strings.Clone(id))
	}
}

// Resent says whether the mail was sent on by a mailing list or a program here: the sender with whom it came in is not the one with whom it was
// put into the mailbox. Its readers complain about the list. The host that it came from has written to the list, and not to them.
func (c *Complaint) Resent(cameFrom string) bool {
	return isPlain(cameFrom) && isPlain(c.Sender) && !strings.EqualFold(cameFrom, c.Sender) && !isRewritten(c.Sender)
}

// isRewritten says whether an address was made by the Sender Rewriting Scheme. Some hosts rewrite the senders of all mail.
func isRewritten(a string) bool {
	return len(a) > 5 && (strings.EqualFold(a[:4], "SRS0") || strings.EqualFold(a[:4], "SRS1")) && strings.IndexByte("=+-", a[4]) >= 0
}

// isPlain says whether an address looks the same in a log and in a header. A spammer could write others so that they differ.
func isPlain(a string) bool {
	for i := range len(a) {
		if c := a[i]; (c < '0' || c > '9') && (c|0x20 < 'a' || c|0x20 > 'z') && strings.IndexByte("@.-_+=", c) < 0 {
			return false
		}
	}
	return strings.Count(a, "@") == 1
}
