package complaints

import (
	"bytes"
	"cmp"
	"net/mail"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/received"
)

// This file works out which message a spam complaint is about, and who sent it. Each server on a message's path adds a
// Received field at the top of the header:
//
//	Received: from localhost (localhost [127.0.0.1]) by mx.example.org with ESMTP id 7C1D2   our content filter
//	Received: from mail.example.net ([192.0.2.7]) by mx.example.org with ESMTP id 4A9F0      the client
//	Received: from ...                                                                       possibly forged
//
// For this message, the result is the client 192.0.2.7 and the queue IDs 7C1D2 and 4A9F0.
//
// The input may also be a report about another message, which it attaches or quotes. A report is either about spam that
// came in, or a provider's feedback about mail that went out from this site.

// A Complaint holds the unverified claims that were parsed from a submitted message.
type Complaint struct {
	// Client is the SMTP client that delivered the message here. It is zero for a provider's feedback report.
	Client netip.Addr `json:"client,omitzero"`
	// QueueIDs are the queue IDs that the local MTA assigned. There are several if a content filter reinjected the
	// message.
	QueueIDs []string `json:"queue_ids,omitempty"`
	// MessageID is the Message-ID without angle brackets. It is set only for feedback reports, because some providers
	// omit this host's Received fields.
	MessageID string `json:"message_id,omitempty"`
	// EarliestArrival and LatestArrival are the earliest and latest arrival times recorded in the message, or zero if
	// it has none. They differ in a feedback report if the message was delayed in transit.
	EarliestArrival time.Time `json:"earliest,omitzero"`
	LatestArrival   time.Time `json:"latest,omitzero"`
	ReceivedBy      string    `json:"-"` // host that added the Received field
	// Sender is the envelope sender at final delivery, or "" if the message does not record it. See WasResent.
	Sender string `json:"sender,omitempty"`
	// IsFeedbackReport is set if the complaint is a provider's report about mail that this host sent. QueueIDs then
	// holds the queue IDs of all hops.
	IsFeedbackReport bool `json:"feedback,omitempty"`
	NotSpam          bool `json:"not_spam,omitempty"` // the report's feedback type is not-spam
	// Alternative is the same report interpreted as a provider's feedback about outgoing mail. That interpretation
	// applies if the Client field turns out to be this site's own address, such as the public address of a NAT.
	// Alternative is nil if the report is unambiguous.
	Alternative *Complaint `json:"alternative,omitempty"`

	from string // From address of the message that a feedback report is about
}

const (
	maxInternalHops = 10 // maximum number of Received fields from internal servers
	maxQueueIDs     = 20
	maxQueueIDLen   = 100
	maxHostNameLen  = 255 // maximum length of a host name in bytes
	maxSenderLen    = 320 // maximum length of an email address in bytes
	maxMessageIDLen = 250 // maximum length of a Message-ID in bytes
)

// Parse parses a complaint. The isInternal callback reports whether an address belongs to this host, its content
// filters or the operator's other servers. isFromJunk is true if text is a message that a user moved to the Junk
// folder. The complaint is then about that message, even if it has another message attached.
func Parse(text []byte, isInternal func(netip.Addr) bool, isFromJunk bool) (*Complaint, error) {
	const outlookMsgSignature = "\xd0\xcf\x11\xe0"
	if bytes.HasPrefix(text, []byte(outlookMsgSignature)) {
		return nil, rejectf(CauseNotMail, "save the message as .eml, or forward it as an attachment",
			"Outlook .msg files are not supported")
	}

	text = trimPreamble(text[:min(len(text), MaxSize)])
	h, body := splitMail(text)
	if !isFromJunk && isMarkedCopy(h, isInternal) {
		if report := parseFeedback(&mimeParts{attachedHeader: h}); report.identifiesMessage() {
			return report, nil
		}
	}

	var parts mimeParts
	if isMail(h) {
		parts.collectParts(h, bytes.NewReader(body), 0)
	} else {
		parts.texts = [][]byte{text} // possibly a report's text without the report's own header
	}

	// Microsoft's older reports do not use ARF. They are recognized by the X-HmXmrOriginalRecipient field in the
	// attached message.
	isOldMicrosoftReport := !isFromJunk && parts.attachedHeader.get("x-hmxmroriginalrecipient") != ""
	if parts.feedbackFields != nil || isOldMicrosoftReport {
		_, originErr := findClient(h, isInternal)
		isExternal := originErr == nil
		return parseReport(&parts, isInternal, isExternal)
	}
	return parseInformal(h, &parts, isInternal, isFromJunk)
}

// isMarkedCopy reports whether a local user's message was copied to a report mailbox because Rspamd marked it as spam.
// Such a copy is a report about the message itself, whatever that attaches or quotes.
func isMarkedCopy(h header, isInternal func(netip.Addr) bool) bool {
	_, originErr := findClient(h, isInternal)
	isLocal := originErr != nil && originErr.Cause == CauseLocalSender
	isCopy := sentTo(h, reportMailboxes, isInternal) && !isMailbox(h.get("to"), reportMailboxes)
	return isLocal && isCopy && strings.EqualFold(h.get("x-spam"), "yes")
}

// parseInformal parses a message that is not a formal report. Where it came from and whom it is addressed to decide
// whether it is an informal report or the spam itself.
func parseInformal(h header, parts *mimeParts, isInternal func(netip.Addr) bool, isFromJunk bool) (*Complaint, error) {
	complaint, originErr := findClient(h, isInternal)
	isExternal := originErr == nil
	isLocal := !isExternal && originErr.Cause == CauseLocalSender
	hasAttachment := parts.attachedHeader != nil

	// The message may be a report that quotes the spam in its text, unless it was fetched from an external mailbox.
	wasDeliveredHere := isExternal || isLocal || h.get("received") == ""
	if wasDeliveredHere && !isFromJunk && !hasAttachment {
		quoted, err := findReportedHeader(h, parts.texts, isExternal, isInternal)
		if err != nil {
			return nil, err
		}
		if quoted != nil {
			parts.attachedHeader = quoted
			return parseReport(parts, isInternal, isExternal)
		}
	}

	// A saved copy of a user's message is a report about that message, unless the user is writing to the abuse desk.
	savedCopy := parseFeedback(&mimeParts{attachedHeader: h})
	mayBeSavedCopy := !isFromJunk && savedCopy.identifiesMessage() && !isMailbox(h.get("to"), reportMailboxes)

	switch {
	case !isMail(h):
		return nil, rejectf(CauseNotMail,
			`pass an IP address or the complete message with its headers `+
				`("View source" or "Save as" in most mail clients)`,
			"the input is not an email message (no headers found)")
	case isLocal && hasAttachment: // a local user forwarded the spam
		forwarded, err := findClient(parts.attachedHeader, isInternal)
		if err != nil && err.Cause == CauseLocalSender && !isFromJunk {
			return parseReport(parts, isInternal, isExternal)
		}
		if err != nil {
			return nil, err
		}
		return forwarded, nil
	case !isExternal && wasDeliveredHere && mayBeSavedCopy && !hasAttachment:
		return savedCopy, nil
	case !isExternal:
		return nil, originErr
	case isFromJunk:
		return complaint, nil
	case hasAttachment && sentTo(h, reportMailboxes, isInternal):
		return parseReport(parts, isInternal, isExternal)
	case sentTo(h, reportOnlyMailboxes, isInternal):
		return nil, rejectf(CauseNotComplaint, hintPassAddress,
			"the message is addressed to the abuse mailbox or a feedback mailbox, "+
				"but has no attached message and quotes no Received or Message-ID header in plain text")
	case mayBeSavedCopy && passedThroughSite(h, isInternal): // the client may be a server of the recipient's provider
		savedCopy.ReceivedBy = complaint.ReceivedBy
		complaint.Alternative = savedCopy
		complaint.from = savedCopy.from
	}
	return complaint, nil
}

// findReportedHeader returns the header that a report quotes in its texts, or nil if the message with the header h is
// not such a report. isExternal is true if that message came from an external client.
//
// Text is weaker evidence than an attachment, because replies, bounces and spam quote headers too. A report is
// therefore rejected if it is unclear which message it is about.
func findReportedHeader(h header, texts [][]byte, isExternal bool, isInternal func(netip.Addr) bool) (header, error) {
	quoted, quotesSeveral := findQuotedHeader(texts)
	isAutoReply := strings.HasPrefix(strings.ToLower(h.get("auto-submitted")), "auto-replied")
	isBounce := h.get("return-path") == "<>"
	if quoted == nil || isBounce || isAutoReply {
		return nil, nil
	}

	// External mail to an ordinary mailbox is taken for spam, unless it might be about mail from this site.
	if isExternal && !sentTo(h, reportMailboxes, isInternal) {
		if quotesSeveral || passedThroughSite(quoted, isInternal) {
			return nil, rejectf(CauseNotComplaint, "if it is a report, "+hintPassHeader+"; "+hintPassAddress,
				"the message quotes another message, so it may be either a report or spam")
		}
		return nil, nil
	}

	switch {
	case quotesSeveral:
		return nil, rejectf(CauseNotComplaint, hintPassHeader, "the report quotes the headers of several messages")
	case isMailbox(quoted.get("from"), abuseMailbox), sentTo(quoted, abuseMailbox, isInternal):
		return nil, rejectf(CauseNotComplaint, hintPassHeader,
			"the quoted message is from or to an abuse mailbox, so it is probably a report itself")
	}
	return quoted, nil
}

// passedThroughSite reports whether a Received field in h shows a login, or a client with one of this site's public
// addresses.
func passedThroughSite(h header, isInternal func(netip.Addr) bool) bool {
	return slices.ContainsFunc(h, func(f field) bool {
		if f.name != "received" {
			return false
		}
		hop := received.Parse(f.value)
		isPublic := hop.Client.IsGlobalUnicast() && !hop.Client.IsPrivate()
		return hop.IsAuthenticated() || isPublic && isInternal(hop.Client)
	})
}

// These are the local parts of the mailboxes that receive reports (RFC 2142), and usual names for feedback loops.
var (
	abuseMailbox        = []string{"abuse"}
	reportOnlyMailboxes = []string{"abuse", "feedback", "fbl"}
	reportMailboxes     = []string{"abuse", "postmaster", "hostmaster", "noc", "security", "feedback", "fbl"}
)

// isForReportMailbox reports whether a message was delivered to a report mailbox, or names one as a recipient.
func isForReportMailbox(text []byte, isInternal func(netip.Addr) bool) bool {
	h, _ := splitMail(trimPreamble(text[:min(len(text), MaxSize)]))
	named := strings.Split(h.get("to")+","+h.get("cc"), ",")
	isNamed := slices.ContainsFunc(named, func(address string) bool { return isMailbox(address, reportMailboxes) })
	return isNamed || sentTo(h, reportMailboxes, isInternal)
}

// sentTo reports whether the message was addressed to one of the mailboxes. Fields below the first external Received
// field are controlled by the sender and are ignored.
func sentTo(h header, mailboxes []string, isInternal func(netip.Addr) bool) bool {
	for _, f := range h {
		switch f.name {
		case "delivered-to", "x-original-to", "envelope-to":
			if isMailbox(f.value, mailboxes) {
				return true
			}
		case "received":
			hop := received.Parse(f.value)
			if isMailbox(hop.Recipient, mailboxes) {
				return true
			}
			if hop.Client.IsValid() && !isInternal(hop.Client) {
				return false
			}
		}
	}
	return false
}

// isMailbox reports whether the local part of an email address, which may follow a display name, is one of mailboxes.
func isMailbox(address string, mailboxes []string) bool {
	start := strings.LastIndexByte(address, '<') + 1 // 0 if there is no display name
	address = strings.Trim(address[start:], "> ")
	local, _, _ := strings.Cut(address, "@")
	local, _, _ = strings.Cut(local, "+") // an address extension
	return slices.Contains(mailboxes, strings.ToLower(local))
}

// parseReport parses a report about the attached message, usually in the Abuse Reporting Format. Reports from a local
// user's spam button concern incoming mail. Reports from a provider concern outgoing mail, and most of them name one of
// this site's addresses. Since June 2026, Microsoft's reports name no address: they have only the fields Feedback-Type,
// User-Agent and Version.
//
// isExternal is true if the report came from an external client. It is then taken only as feedback about outgoing mail,
// so that an outsider cannot add to the score of a client.
func parseReport(parts *mimeParts, isInternal func(netip.Addr) bool, isExternal bool) (*Complaint, error) {
	feedbackType := strings.ToLower(parts.feedbackFields.get("feedback-type"))
	if feedbackType == "auth-failure" { // an authentication failure report (RFC 6591)
		return nil, rejectf(CauseNotComplaint, "", "the report is about an SPF, DKIM or DMARC failure, not about spam")
	}

	quotedOnly := parts.attachedHeader == nil
	if quotedOnly {
		quoted, several := findQuotedHeader(parts.texts)
		if quoted == nil || several {
			return nil, rejectf(CauseNotMail, "", "the report contains neither the original message nor its headers")
		}
		parts.attachedHeader = quoted
	}

	feedback := parseFeedback(parts)
	feedback.NotSpam = feedbackType == "not-spam"
	if !feedback.identifiesMessage() {
		return nil, rejectf(CauseNotMail, "",
			"the message in the report has neither a queue ID in a Received header nor a Message-ID")
	}

	// The report is about incoming mail only if the attached message came from an external client.
	source, hasSource := received.ParseAddr(parts.feedbackFields.get("source-ip"))
	isFromThisSite := hasSource && isInternal(source)
	if quotedOnly || isFromThisSite || isExternal {
		return feedback, nil
	}
	incoming, err := findClient(parts.attachedHeader, isInternal)
	if err != nil { // the attached message shows no external client
		return feedback, nil
	}
	incoming.NotSpam = feedback.NotSpam
	incoming.Alternative = feedback
	incoming.from = feedback.from
	return incoming, nil
}

// parseFeedback parses a provider's report about mail that this host sent.
func parseFeedback(parts *mimeParts) *Complaint {
	c := &Complaint{IsFeedbackReport: true}
	messageID := strings.Trim(parts.attachedHeader.get("message-id"), "<> ")
	if len(messageID) <= maxMessageIDLen && !strings.ContainsAny(messageID, " <>") {
		c.MessageID = strings.Clone(messageID)
	}
	from, err := mail.ParseAddress(parts.attachedHeader.get("from"))
	if err == nil && len(from.Address) <= maxSenderLen {
		c.from = strings.Clone(strings.ToLower(from.Address))
	}

	// Received-Date is the older name of the Arrival-Date field.
	date := cmp.Or(parts.feedbackFields.get("arrival-date"), parts.feedbackFields.get("received-date"))
	c.addTime(received.ParseDate(date))
	for _, f := range parts.attachedHeader {
		if f.name == "received" && len(c.QueueIDs) < maxQueueIDs {
			hop := received.Parse(f.value)
			c.addID(hop.QueueID)
			c.addTime(hop.Time)
		}
	}
	return c
}

func (c *Complaint) identifiesMessage() bool { return len(c.QueueIDs) > 0 || c.MessageID != "" }

// addTime extends the range of arrival times to include at, unless that is zero or cannot be encoded as JSON.
func (c *Complaint) addTime(at time.Time) {
	if _, err := at.MarshalJSON(); err != nil || at.IsZero() {
		return
	}
	if c.EarliestArrival.IsZero() || at.Before(c.EarliestArrival) {
		c.EarliestArrival = at
	}
	if at.After(c.LatestArrival) {
		c.LatestArrival = at
	}
}

// findClient finds the SMTP client that delivered a message here. It is in the topmost Received field with an external
// address. The fields above it come from internal servers, such as the mailbox server or a content filter that
// reinjects mail. The sender may have forged everything below it.
func findClient(h header, isInternal func(netip.Addr) bool) (*Complaint, *RejectError) {
	c := new(Complaint)
	internalHops := 0
	for _, f := range h {
		// The delivery agent adds Return-Path above all Received fields. One further down may be forged.
		if f.name == "return-path" && c.Sender == "" && internalHops == 0 {
			sender := f.value[:min(len(f.value), maxSenderLen)]
			c.Sender = strings.Clone(strings.Trim(sender, "<> "))
		}
		if f.name != "received" {
			continue
		}

		hop := received.Parse(f.value)
		c.addID(hop.QueueID)

		// An authenticated client is a local user even if its address is internal. That user could have forged the
		// remaining Received fields, so they are not read.
		if hop.IsAuthenticated() {
			return nil, rejectf(CauseLocalSender, hintCheckAccounts,
				"the message was sent by one of your own users with SMTP AUTH")
		}

		if !hop.Client.IsValid() || isInternal(hop.Client) {
			internalHops++
			if internalHops > maxInternalHops {
				return nil, rejectf(CauseNotReceivedHere, "",
					"the message has more than %d Received headers from your own servers", maxInternalHops)
			}
			continue
		}

		if len(c.QueueIDs) == 0 {
			return nil, rejectf(CauseNotReceivedHere, "check whether the message was fetched from an external mailbox",
				"the message did not arrive by SMTP (no queue ID in its Received header)")
		}
		c.Client = hop.Client
		c.ReceivedBy = strings.Clone(hop.By[:min(len(hop.By), maxHostNameLen)])
		c.addTime(hop.Time)
		return c, nil
	}

	if internalHops == 0 {
		return nil, rejectf(CauseNotReceivedHere, "forward the message as an attachment to preserve its headers",
			"the message has no Received header, so its origin is unknown")
	}
	return nil, rejectf(CauseLocalSender, hintCheckAccounts, "the message came from one of your own hosts or programs")
}

// addID adds a copy of a queue ID. The copy avoids keeping the whole header field in memory for each of the thousands
// of complaints that may be queued.
func (c *Complaint) addID(id string) {
	if id != "" && len(id) <= maxQueueIDLen && !slices.Contains(c.QueueIDs, id) {
		c.QueueIDs = append(c.QueueIDs, strings.Clone(id))
	}
}

// WasResent reports whether a local mailing list or program resent the message. It compares the envelope sender on
// arrival, as the log shows it, with the envelope sender at final delivery. The complaint about a resent message
// concerns the list: the original client sent mail to the list, not to its subscribers.
func (c *Complaint) WasResent(senderOnArrival string) bool {
	canCompare := isPlainAddress(senderOnArrival) && c.hasComparableSender()
	return canCompare && !strings.EqualFold(senderOnArrival, c.Sender)
}

func (c *Complaint) hasComparableSender() bool {
	return isPlainAddress(c.Sender) && !srsAddress.MatchString(c.Sender)
}

// srsAddress matches an email address that the Sender Rewriting Scheme has produced, such as
// SRS0=Hx7a=TT=example.net=joe@example.org. Some hosts rewrite the sender of all mail in this way.
var srsAddress = regexp.MustCompile(`(?i)^SRS[01][=+-].`)

// isPlainAddress reports whether an email address contains only characters that look the same in a log and in a header.
// With other characters, a spammer could make the two forms differ, so that the message appears to have been resent.
func isPlainAddress(address string) bool {
	const plain = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz@.-_+="
	return strings.Trim(address, plain) == "" && strings.Count(address, "@") == 1
}
