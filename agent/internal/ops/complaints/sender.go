package complaints

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// A Complaint holds the unverified claims that were parsed from a submitted message.
type Complaint struct {
	// Client is the SMTP client that delivered the message here. It is zero for a provider's feedback report.
	Client netip.Addr
	// IDs are the queue IDs that the local MTA assigned. There are several if a content filter reinjected the message.
	IDs []string
	// MessageID is the Message-ID without angle brackets. It is set only for feedback reports, because some providers
	// omit this host's Received fields.
	MessageID string
	// Since and At are the earliest and latest arrival times, or zero if the message has none. They differ in a
	// feedback report if the message was delayed in transit.
	Since, At  time.Time
	ReceivedBy string // host that added the Received field
	// Sender is the envelope sender at final delivery, or "" if the message does not record it. See WasResent.
	Sender string
	// Feedback is set if a provider reports mail that this host sent. IDs then holds the queue IDs of all hops.
	Feedback bool
	NotSpam  bool // the report's feedback type is not-spam
	// Alternative is the meaning of a report if Client turns out to be this site's own address, such as the public
	// address of a NAT. It is nil if the report is unambiguous.
	Alternative *Complaint
}

const (
	maxInternalHops = 10 // Received fields of internal servers above the one with the client
	maxQueueIDs     = 20
	maxHostNameLen  = 255 // bytes in a host name
	maxSenderLen    = 320 // bytes in an email address
	maxMessageIDLen = 250 // bytes in a Message-ID
)

// Parse parses a complaint. isInternal reports whether an address belongs to this host, its content filters or the
// operator's other servers. junk is true if a user moved the message itself to Junk. In that case, an attached message
// does not make it a report about another sender.
func Parse(text []byte, isInternal func(netip.Addr) bool, junk bool) (*Complaint, error) {
	if bytes.HasPrefix(text, []byte("\xd0\xcf\x11\xe0")) {
		return nil, rejectf(CauseNotMail, "save it as .eml, or forward it as an attachment", "this is an Outlook file (.msg), and no mail")
	}
	h, body := splitMail(trimPreamble(text[:min(len(text), MaxSize)]))
	if !isMail(h) {
		return nil, rejectf(CauseNotMail, "give an address, or the whole mail with its header: in most mail programs \"show source\" or \"save as\"", "this is no mail: it has no header")
	}
	var in mimeParts
	in.search(h, bytes.NewReader(body), 0)
	// Microsoft's older reports do not use ARF. They add this field to the reported message.
	if in.report != nil || !junk && in.attached.get("x-hmxmroriginalrecipient") != "" {
		return parseReport(&in, isInternal)
	}
	c, err := findClient(h, isInternal)
	switch {
	case err != nil && err.Cause == CauseLocalSender && in.attached != nil: // a local user forwarded the spam
		c, err = findClient(in.attached, isInternal)
	case err != nil || junk || !sentToAbuseDesk(h, isInternal):
	case in.attached != nil:
		return parseReport(&in, isInternal)
	default:
		return nil, rejectf(CauseNotComplaint, "to complain about its sender, give his address", "this is a letter to the abuse desk, and no mail is attached to it")
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// sentToAbuseDesk reports whether the message was addressed to the abuse mailbox (RFC 2142). Its sender is then a
// complainant, not a spammer. Fields below the first external Received field are controlled by the sender and are
// ignored.
func sentToAbuseDesk(h header, isInternal func(netip.Addr) bool) bool {
	for _, f := range h {
		to := f.value
		switch f.name {
		case "delivered-to", "x-original-to":
		case "received":
			hop := parseReceived(f.value)
			if to = hop.to; hop.client.IsValid() && !isInternal(hop.client) {
				return isAbuseMailbox(to)
			}
		default:
			continue
		}
		if isAbuseMailbox(to) {
			return true
		}
	}
	return false
}

func isAbuseMailbox(to string) bool {
	local, _, _ := strings.Cut(strings.Trim(to, "<> "), "@")
	return strings.EqualFold(local, "abuse")
}

// parseReport parses a report about the attached message, usually in the Abuse Reporting Format. Reports from a local
// user's spam button concern incoming mail. Reports from a provider concern outgoing mail, and most of them name one of
// this site's addresses. Since June 2026, Microsoft's do not: they have only Feedback-Type, User-Agent and Version.
func parseReport(in *mimeParts, isInternal func(netip.Addr) bool) (*Complaint, error) {
	kind := strings.ToLower(in.report.get("feedback-type"))
	if kind == "auth-failure" { // an authentication failure report (RFC 6591)
		return nil, rejectf(CauseNotComplaint, "", "the report is about a failed check of SPF, DKIM or DMARC")
	}
	if in.attached == nil {
		return nil, rejectf(CauseNotMail, "", "the report has neither the mail nor its header")
	}
	about := parseFeedback(in)
	about.NotSpam = kind == "not-spam"
	if len(about.IDs) == 0 && about.MessageID == "" {
		return nil, rejectf(CauseNotMail, "", "the mail in the report has neither a Received line with an id nor a Message-ID")
	}
	if source := parseAddr(in.report.get("source-ip")); source.IsValid() && isInternal(source) {
		return about, nil
	}
	c, err := findClient(in.attached, isInternal)
	if err != nil { // the attached message shows no external client
		return about, nil
	}
	c.NotSpam, c.Alternative = about.NotSpam, about
	return c, nil
}

// parseFeedback parses a provider's report about mail that this host sent.
func parseFeedback(in *mimeParts) *Complaint {
	c := &Complaint{Feedback: true}
	if id := strings.Trim(in.attached.get("message-id"), "<> "); len(id) <= maxMessageIDLen && !strings.ContainsAny(id, " <>") {
		c.MessageID = strings.Clone(id)
	}
	// Received-Date is the older name of the Arrival-Date field.
	c.addTime(parseDate(cmp.Or(in.report.get("arrival-date"), in.report.get("received-date"))))
	for _, f := range in.attached {
		if f.name == "received" && len(c.IDs) < maxQueueIDs {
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

// findClient finds the SMTP client that delivered a message here. It is in the topmost Received field with an external
// address. The fields above it come from internal servers, such as the mailbox server or a content filter that
// reinjects mail. The sender may have forged everything below it.
func findClient(h header, isInternal func(netip.Addr) bool) (*Complaint, *RejectError) {
	c, own := new(Complaint), 0
	for _, f := range h {
		if f.name == "return-path" && c.Sender == "" && own == 0 { // the delivery agent adds Return-Path at the top
			c.Sender = strings.Clone(strings.Trim(f.value[:min(len(f.value), maxSenderLen)], "<> "))
		}
		if f.name != "received" {
			continue
		}
		hop := parseReceived(f.value)
		c.addID(hop.id)
		if hop.authenticated() { // even for an internal client: that user wrote the fields below
			return nil, rejectf(CauseLocalSender, "`mxshieldctl accounts` shows accounts that may be hacked", "one of your own users had logged in to send this mail")
		}
		if !hop.client.IsValid() || isInternal(hop.client) {
			if own++; own > maxInternalHops {
				return nil, rejectf(CauseNotReceivedHere, "", "more than %d lines of own servers stand in front of the sender", maxInternalHops)
			}
			continue
		}
		if len(c.IDs) == 0 {
			return nil, rejectf(CauseNotReceivedHere, "was it fetched from a mailbox elsewhere?", "the mail did not come in by SMTP: its Received line has no id")
		}
		c.Client, c.ReceivedBy, c.Since, c.At = hop.client, strings.Clone(hop.by[:min(len(hop.by), maxHostNameLen)]), hop.at, hop.at
		return c, nil
	}
	if own == 0 {
		return nil, rejectf(CauseNotReceivedHere, "forward it as an attachment; otherwise its header is lost", "the mail has no Received line, so nobody can tell where it came from")
	}
	return nil, rejectf(CauseLocalSender, "`mxshieldctl accounts` shows accounts that may be hacked", "the mail came from one of your own hosts or programs")
}

// addID adds a copy of a queue ID. Thousands of complaints may be queued, and none should retain the whole header field
// that contains the ID.
func (c *Complaint) addID(id string) {
	if id != "" && !slices.Contains(c.IDs, id) {
		c.IDs = append(c.IDs, strings.Clone(id))
	}
}

// WasResent reports whether a local mailing list or program resent the message, which shows as a change of the envelope
// sender between arrival and final delivery. The complaint is then about the list: the original client sent mail to the
// list, not to its subscribers.
func (c *Complaint) WasResent(cameFrom string) bool {
	return isPlainAddress(cameFrom) && isPlainAddress(c.Sender) && !strings.EqualFold(cameFrom, c.Sender) && !isSRSAddress(c.Sender)
}

// isSRSAddress reports whether a was produced by the Sender Rewriting Scheme. Some hosts rewrite the sender of all
// mail.
func isSRSAddress(a string) bool {
	return len(a) > 5 && (strings.EqualFold(a[:4], "SRS0") || strings.EqualFold(a[:4], "SRS1")) && strings.IndexByte("=+-", a[4]) >= 0
}

// isPlainAddress reports whether a is written identically in a log and in a header. A spammer could craft other
// addresses so that the two differ.
func isPlainAddress(a string) bool {
	for i := range len(a) {
		if c := a[i]; (c < '0' || c > '9') && (c|0x20 < 'a' || c|0x20 > 'z') && strings.IndexByte("@.-_+=", c) < 0 {
			return false
		}
	}
	return strings.Count(a, "@") == 1
}
