package web

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file builds the page that explains a block to the affected sender.

// senderPage is the template data for sender.html, which shows the status of a block or a notice.
type senderPage struct {
	Lang                  string
	CSSClass, Icon        string
	Headline, Text        string
	ExpiryText            string
	AdviceHeading, Advice string

	DelistText   string // explains how the block can be lifted
	DelistButton string // label of the delisting button; empty if self-service delisting is not allowed
	Contact      string // contact details of this site; empty if unknown

	ChecksTitle string
	Checks      []senderCheckRow

	RequestIntro string
	Subject      string
	MailTo       string // mailto URL of the delisting request; empty without a contact email
	RequestBody  string
}

// buildBlockDetailsPage builds the page for the block that token refers to. policy is nil if the agent offers no
// landing page, and then the page has only the block status.
func (s *SenderServer) buildBlockDetailsPage(
	r *http.Request, lang *language, policy *control.Policy, token string, own *control.OwnBlock,
) senderPage {
	page := lang.newBlockPage(own)
	if policy == nil || !own.Blocked || own.Passes {
		return page
	}

	checks, ended := s.checkSender(r.Context(), lang, token, r.URL.Query().Get("from"), own)
	if ended {
		return lang.blockLiftedPage(own)
	}
	page.ChecksTitle = lang.landing.checksTitle
	page.Checks = checks
	if page.Contact == "" {
		return page
	}

	page.RequestIntro = lang.landing.delistRequestIntro
	page.Subject, page.RequestBody = lang.delistingRequest(own, policy.Page+token, page.Text+" "+page.ExpiryText)
	if isEmailAddress(own.Contact) {
		body := strings.ReplaceAll(page.RequestBody, "\n", "\r\n")
		page.MailTo = "mailto:" + own.Contact + "?subject=" + url.PathEscape(page.Subject) +
			"&body=" + url.PathEscape(body)
	}
	return page
}

// isEmailAddress reports whether contact is a bare email address that can be used in a mailto URL as it is.
func isEmailAddress(contact string) bool {
	local, domain, _ := strings.Cut(contact, "@")
	return local != "" && strings.Contains(domain, ".") && !strings.ContainsAny(contact, " /<>?&")
}

// newBlockPage describes a block to the affected sender.
func (l *language) newBlockPage(own *control.OwnBlock) senderPage {
	source := control.ShortPrefix(own.Source)
	if !own.Blocked || own.Passes {
		return senderPage{
			Lang:     l.code,
			CSSClass: "good",
			Icon:     "✓",
			Headline: fmt.Sprintf(l.notBlocked.headline, source),
			Text:     l.notBlocked.text,
		}
	}

	cause := own.Cause
	if cause == block.Trap { // do not reveal that the recipient was a spamtrap
		cause = block.Complaint
	}
	reason := cmp.Or(l.reasons[cause], l.defaultReason)

	page := senderPage{
		Lang:          l.code,
		CSSClass:      "bad",
		Icon:          "✕",
		Headline:      fmt.Sprintf(l.blockedHeadline, source),
		Text:          reason.explanation,
		ExpiryText:    l.noExpiryText,
		AdviceHeading: l.adviceHeading,
		Advice:        reason.advice,
	}
	if own.Network.IsValid() {
		page.Text = fmt.Sprintf(l.networkBlockedFormat, source, own.Network) + " " + reason.explanation
	}
	if !own.Until.IsZero() {
		remaining := l.formatRemaining(own.Until.Sub(own.Now))
		page.ExpiryText = fmt.Sprintf(l.expiryFormat, own.Until.UTC().Format(l.dateLayout), remaining)
	}

	// Offer the delisting button, or say why there is none and whom to ask.
	if own.Stays == "" {
		page.DelistText = l.delistOffer
		page.DelistButton = fmt.Sprintf(l.delistButton, source)
		return page
	}
	page.DelistText = cmp.Or(l.delistDenied[own.Stays], l.delistDenied[control.StaysUnknown])
	if own.Contact != "" {
		page.Contact = fmt.Sprintf(l.contactFormat, own.Contact)
	}
	return page
}

// formatRemaining formats the time until a block expires, rounded to minutes, hours or days.
func (l *language) formatRemaining(d time.Duration) string {
	switch {
	case d >= 48*time.Hour:
		return l.inDays.format(int(d.Hours()/24 + 0.5))
	case d >= 2*time.Hour:
		return l.inHours.format(int(d.Hours() + 0.5))
	}
	return l.inMinutes.format(int(d.Minutes() + 0.5))
}

// delistingRequest returns an email that a blocked sender can send from another host. It contains everything that the
// helpdesk needs.
func (l *language) delistingRequest(own *control.OwnBlock, link, why string) (subject, body string) {
	texts := l.landing
	source := control.ShortPrefix(own.Source)
	subject = fmt.Sprintf(texts.delistRequestSubject, source)

	body = fmt.Sprintf(texts.delistRequestServerLine, source) + "\n"
	if !own.Since.IsZero() {
		body += fmt.Sprintf(texts.delistRequestSinceLine, own.Since.UTC().Format(l.dateLayout)) + "\n"
	}
	body += fmt.Sprintf("\"%s\"\n%s\n\n%s\n", why, link, texts.delistRequestQuestion)
	return subject, strings.ReplaceAll(body, "\u00a0", " ")
}
