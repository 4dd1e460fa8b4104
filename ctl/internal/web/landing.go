package web

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file serves the public landing page for senders whose mail was rejected. A visitor pastes a bounce and learns
// which server rejected the mail and what to do. The page also describes the blocking policy of the running config.
// Clients such as curl get a plain-text report on their own IP address.

// landingPage is the template data for landing.html.
type landingPage struct {
	Lang           string
	Title          string
	Texts          *landingTexts
	Banner         *landingBanner // result for the visitor's address or for the pasted bounce
	IsBounceResult bool           // true if Banner explains a pasted bounce; hides the rest of the page
	ContactText    string
	CurlCommand    string
	VisitorStatus  string
	Policy         *control.Policy
	DurationText   string
	AbuseText      string
}

// landingBanner is the prominent result box at the top of the landing page.
type landingBanner struct {
	CSSClass, Icon, Headline, Text string
	Code                           string // text for the visitor to copy
	NextStep                       string
	Link                           string // token that serves as the relative URL of the block details page
}

// policyTTL is how long the agent's policy is cached. If the agent is unreachable, the cached policy remains in use.
const policyTTL = time.Minute

// policyCache caches the blocking policy that the agent reported.
type policyCache struct {
	mu        sync.Mutex
	fetchedAt time.Time
	policy    *control.Policy // nil if no policy has been received
}

// policy returns the blocking policy, or nil if the agent offers no landing page. It fails if the agent is unreachable
// and has never reported a policy. Failures are not cached.
func (s *SenderServer) policy(ctx context.Context) (*control.Policy, error) {
	cached, expired := s.policyCache.get(time.Now())
	if !expired {
		return cached, nil
	}
	var p control.Policy
	ctx, cancel := context.WithTimeout(ctx, senderAgentTimeout)
	defer cancel()
	err := s.agent.Get(ctx, "/v1/policy", nil, &p)
	if err == nil {
		s.policyCache.set(&p, time.Now())
		return &p, nil
	}
	if cached != nil || isNotFound(err) || httpStatus(err) == http.StatusForbidden { // an agent without the route denies the request
		err = nil
	}
	return cached, err
}

// get returns the cached policy, and whether the caller must fetch a new one. Other callers use an expired policy in
// the meantime.
func (c *policyCache) get(now time.Time) (p *control.Policy, expired bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	expired = c.policy == nil || now.Sub(c.fetchedAt) >= policyTTL
	if expired {
		c.fetchedAt = now
	}
	return c.policy, expired
}

func (c *policyCache) set(p *control.Policy, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.policy = p
	c.fetchedAt = now
}

// isLandingPath reports whether name, the last segment of the request path, selects the landing page. Only the last
// segment is compared, because a reverse proxy may mount the page under any path and may or may not strip that path.
func isLandingPath(name string, p *control.Policy) bool {
	if p == nil {
		return false
	}
	whole := strings.TrimSuffix(p.Page, "/")
	return name == "" || name == whole[strings.LastIndexByte(whole, '/')+1:]
}

const maxPastedSize = 16 << 10 // size limit of a pasted bounce, in bytes

// serveLanding handles GET and POST requests for the landing page. With reduced service, it does not look up the
// visitor's address, and analyzes one pasted bounce at a time.
func (s *SenderServer) serveLanding(w http.ResponseWriter, r *http.Request, t *language, p *control.Policy) {
	kind := landingView
	from := s.visitorOf(r)
	if r.Method == http.MethodPost {
		kind = pastedBounce
	}
	decision := s.limiter.admit(kind, from, s.now())
	slots := s.requestSlots
	switch decision {
	case overLimit:
		s.renderRateLimited(w, t)
		return
	case reduced:
		slots = s.overflowSlot
	}
	w.Header().Del("X-Robots-Tag") // search engines may index the landing page
	if kind == pastedBounce {
		s.servePastedBounce(w, r, t, p, slots)
		return
	}
	page := t.newLandingPage(p)
	var own control.VisitorAnswer
	if from.trusted && from.addr.IsValid() {
		if decision == admitted && s.post(r.Context(), slots, "/v1/policy/visitor", control.Visitor{Address: from.addr}, &own) == nil {
			t.addVisitorStatus(&page, &own)
		} else {
			page.VisitorStatus = t.landing.visitorUnchecked
		}
	}
	if !strings.Contains(r.Header.Get("Accept"), "text/html") {
		s.servePlainText(w, r, t, p, &page, &own)
		return
	}
	s.renderTemplate(w, http.StatusOK, "landing.html", t.code, page)
}

// servePastedBounce responds to an error message that the visitor pasted.
func (s *SenderServer) servePastedBounce(w http.ResponseWriter, r *http.Request, t *language, p *control.Policy, slots chan struct{}) {
	r.Body = http.MaxBytesReader(w, r.Body, maxFormSize)
	text := r.PostFormValue("message")
	var m control.MessageAnswer
	if err := s.post(r.Context(), slots, "/v1/policy/message", control.Message{Text: strings.ToValidUTF8(text[:min(len(text), maxPastedSize)], "?")}, &m); err != nil {
		s.renderAgentError(w, t, err)
		return
	}
	if m.Verdict == control.VerdictLink {
		to := "./" + m.Link
		if m.Domain != "" {
			to += "?" + url.Values{"from": {m.Domain}}.Encode()
		}
		w.Header().Set("Location", to)
		w.WriteHeader(http.StatusSeeOther)
		return
	}
	page := t.newLandingPage(p)
	page.Banner = t.bounceBanner(&m, p)
	page.IsBounceResult = true
	page.Title = page.Banner.Headline
	s.renderTemplate(w, http.StatusOK, "landing.html", t.code, page)
}

func (s *SenderServer) renderTemplate(w http.ResponseWriter, status int, name, lang string, data any) {
	var b bytes.Buffer
	if err := templates.ExecuteTemplate(&b, name, data); err != nil {
		s.Log.Error("cannot render page", "error", err)
		http.Error(w, "Internal server error", http.StatusInternalServerError)
		return
	}
	s.writeResponse(w, status, "text/html; charset=utf-8", lang, b.Bytes())
}

// servePlainText writes a plain-text report on the client's own address, for use with curl on a mail server.
func (s *SenderServer) servePlainText(w http.ResponseWriter, r *http.Request, t *language, p *control.Policy, page *landingPage, own *control.VisitorAnswer) {
	var b bytes.Buffer
	f := t.landing
	var checks []senderCheckRow
	if own.Link != "" {
		var ended bool
		checks, ended = s.checkSender(r.Context(), t, own.Link, "", &own.OwnBlock)
		if ended {
			lifted := t.blockLiftedPage(&own.OwnBlock)
			page.Banner = nil
			page.VisitorStatus = lifted.Headline + "\n" + lifted.Text
		}
	}
	switch box := page.Banner; {
	case box != nil:
		fmt.Fprintf(&b, "%s\n%s\n%s\n", box.Headline, box.Text, box.NextStep)
		if own.Link != "" {
			fmt.Fprintln(&b)
			rows := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
			for _, row := range checks {
				fmt.Fprintf(rows, "%s\t%s\n", row.Name, row.plainText())
			}
			rows.Flush()
			fmt.Fprintf(&b, "\n%s:\n%s%s\n", f.DetailsLink, p.Page, own.Link)
		}
	case page.VisitorStatus != "":
		fmt.Fprintln(&b, page.VisitorStatus)
	default:
		fmt.Fprintf(&b, "%s\n%s\n", f.Title, p.Page)
	}
	fmt.Fprintf(&b, "\n%s\n", f.curlTip)
	s.writeResponse(w, http.StatusOK, "text/plain; charset=utf-8", t.code, b.Bytes())
}

// newLandingPage returns the landing page without a result banner.
func (t *language) newLandingPage(p *control.Policy) landingPage {
	f := t.landing
	page := landingPage{
		Lang:        t.code,
		Title:       f.Title,
		Texts:       f,
		Policy:      p,
		CurlCommand: "curl " + p.Page,
		ContactText: f.noContactHint,
	}
	if p.Contact != "" {
		page.ContactText = fmt.Sprintf(f.contactHint, p.Contact)
	}
	if spam := cmp.Or(p.Spam, p.Contact); spam != "" {
		page.AbuseText = fmt.Sprintf(f.abuseHint, spam)
	}
	page.DurationText = fmt.Sprintf(f.blockDurationsFormat, t.formatBlockDuration(p.First), t.formatBlockDuration(p.Longest)) + " "
	if p.Longer {
		page.DurationText += f.manualOrListedBlockNote
	} else {
		page.DurationText += f.manualBlockNote
	}
	return page
}

// formatBlockDuration formats a number of hours, in days if it is a multiple of 24.
func (t *language) formatBlockDuration(hours int) string {
	unit := 0
	n := max(1, hours)
	if n%24 == 0 {
		unit = 1
		n = n / 24
	}
	if n == 1 {
		return t.landing.durationUnits[unit][0]
	}
	return fmt.Sprintf(t.landing.durationUnits[unit][1], n)
}

// addVisitorStatus adds to page whether the visitor's own address is blocked.
func (t *language) addVisitorStatus(page *landingPage, v *control.VisitorAnswer) {
	if !v.Blocked || v.Passes {
		page.VisitorStatus = fmt.Sprintf(t.landing.visitorNotBlocked, control.ShortPrefix(v.Source))
		return
	}
	p := t.newBlockPage(&v.OwnBlock)
	page.Banner = &landingBanner{
		CSSClass: p.CSSClass,
		Icon:     p.Icon,
		Headline: p.Headline,
		Text:     t.landing.visitorBlocked + " " + p.Text,
		NextStep: p.ExpiryText,
		Link:     v.Link,
	}
	page.Title = p.Headline
}

// bounceBanner returns the banner that explains which server rejected a message.
func (t *language) bounceBanner(m *control.MessageAnswer, p *control.Policy) *landingBanner {
	f := t.landing
	v, known := f.bounceTexts[m.Verdict]
	if !known {
		v = f.bounceTexts[control.VerdictUnclear]
	}
	if byDNSBL, ok := f.dnsblBounceTexts[m.DNSBL]; ok {
		v = byDNSBL
	}
	box := &landingBanner{CSSClass: "warn", Icon: "!", Headline: v.headline, Text: v.text, NextStep: v.nextStep}
	switch m.Verdict {
	case control.VerdictSilent:
		host := p.Page
		if u, err := url.Parse(p.Page); err == nil {
			host = u.Hostname()
		}
		box.Code = fmt.Sprintf(f.noteForAdmin, host, p.Page)
		if p.Contact != "" {
			box.NextStep = fmt.Sprintf(f.urgentContact, p.Contact)
		}
	case control.VerdictElsewhere:
		box.CSSClass = "info"
		box.Icon = "→"
		box.Text = fmt.Sprintf(v.text, m.By)
	case control.VerdictReply:
		box.Code = m.Reply
		if p.Contact != "" {
			box.NextStep = strings.TrimSpace(v.nextStep + " " + fmt.Sprintf(f.urgentContact, p.Contact))
		}
	}
	return box
}

// delistingRequest returns an email that a blocked sender can send from another host. It contains everything that the
// helpdesk needs.
func (t *language) delistingRequest(o *control.OwnBlock, link, why string) (subject, text string) {
	f := t.landing
	source := control.ShortPrefix(o.Source)
	var b strings.Builder
	fmt.Fprintln(&b, fmt.Sprintf(f.delistRequestServerLine, source))
	if !o.Since.IsZero() {
		fmt.Fprintln(&b, fmt.Sprintf(f.delistRequestSinceLine, o.Since.UTC().Format(t.dateLayout)))
	}
	fmt.Fprintf(&b, "\"%s\"\n%s\n\n%s\n", why, link, f.delistRequestQuestion)
	return fmt.Sprintf(f.delistRequestSubject, source), strings.ReplaceAll(b.String(), "\u00a0", " ")
}

// blockDetailsPage is the template data for sender.html. For a blocked server, it adds the check results and a
// delisting request to the block status.
type blockDetailsPage struct {
	senderPage
	ChecksTitle  string
	Checks       []senderCheckRow
	RequestIntro string
	Subject      string
	MailTo       string // mailto URL of the delisting request; empty without a contact email
	RequestBody  string
}

// buildBlockDetailsPage builds the page that explains a block to the affected sender.
func (s *SenderServer) buildBlockDetailsPage(r *http.Request, t *language, p *control.Policy, token string, o *control.OwnBlock) blockDetailsPage {
	page := blockDetailsPage{senderPage: t.newBlockPage(o)}
	if p == nil || !o.Blocked || o.Passes {
		return page
	}
	checks, ended := s.checkSender(r.Context(), t, token, r.URL.Query().Get("from"), o)
	if ended {
		return blockDetailsPage{senderPage: t.blockLiftedPage(o)}
	}
	page.ChecksTitle = t.landing.checksTitle
	page.Checks = checks
	if page.Contact == "" {
		return page
	}
	page.RequestIntro = t.landing.delistRequestIntro
	page.Subject, page.RequestBody = t.delistingRequest(o, p.Page+token, page.Text+" "+page.ExpiryText)
	if local, domain, ok := strings.Cut(o.Contact, "@"); ok && local != "" && strings.Contains(domain, ".") && !strings.ContainsAny(o.Contact, " /<>?&") {
		page.MailTo = "mailto:" + o.Contact + "?subject=" + url.PathEscape(page.Subject) + "&body=" + url.PathEscape(strings.ReplaceAll(page.RequestBody, "\n", "\r\n"))
	}
	return page
}
