package feeds

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"
	"unique"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/parse/listfile"
)

// lapiClient is a client for the bouncer endpoints of CrowdSec's local API. See decisions.go and usagemetrics.go in
// pkg/apiserver/controllers/v1 of CrowdSec 1.7.8.
type lapiClient struct {
	url    string
	key    string
	client *fetch.Client
}

const (
	maxStreamBytes = 512 << 20 // response size limit; enough for about two million decisions
	streamTimeout  = 2 * time.Minute
	newKeyHint     = "run `cscli bouncers add mxshield` to create a new API key"
)

func newLAPI(url, key, userAgent string) *lapiClient {
	// The LAPI derives the bouncer's type and version from a User-Agent of the form name/version.
	client := fetch.New(fetch.Options{
		UserAgent: userAgent,
		MaxBytes:  maxStreamBytes,
		Timeout:   streamTimeout,
		Secrets:   append(urlSecrets(url), key),
	})
	return &lapiClient{url: strings.TrimSuffix(url, "/"), key: key, client: client}
}

// fetchStream requests all decisions if full is true, and otherwise the changes since the last request. Of the
// decisions with one banID, the LAPI returns only the one that expires last, and reports a deletion only when no other
// remains.
func (c *lapiClient) fetchStream(ctx context.Context, full bool) (*decisionStream, error) {
	stream := new(decisionStream)
	path := fmt.Sprintf("/v1/decisions/stream?startup=%t&scopes=ip,range", full)
	_, err := c.do(ctx, http.MethodGet, path, nil, func(body io.Reader) error {
		err := stream.decode(body)
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return fmt.Errorf("invalid LAPI response: %w", err)
		}
		return nil
	})
	return stream, err
}

// checkKey verifies that the LAPI accepts the API key. It avoids the stream endpoint, where any request updates the
// key's last-used time and so makes a running agent miss updates. Since CrowdSec 1.4, a HEAD request for decisions
// leaves that time unchanged.
func (c *lapiClient) checkKey(ctx context.Context) error {
	_, err := c.do(ctx, http.MethodHead, "/v1/decisions?ip=127.0.0.1", nil, nil)
	return err
}

// do sends a request to the LAPI and treats any status of 300 or above as an error. The read callback is passed to
// [fetch.Client.Stream] and consumes the response body.
func (c *lapiClient) do(
	ctx context.Context, method, path string, body []byte, read func(io.Reader) error,
) (*fetch.Response, error) {
	req, err := http.NewRequest(method, c.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, errors.New("invalid LAPI URL") // err is not wrapped, because it contains the full URL
	}
	req.Header.Set("X-Api-Key", c.key)
	req.Header.Set("Content-Type", "application/json")

	resp, err := c.client.Stream(ctx, req, read)
	switch {
	case err != nil:
		return resp, err
	case resp.Status == http.StatusForbidden || resp.Status == http.StatusUnauthorized:
		// The LAPI returns the same status for an invalid key and for a busy database.
		return resp, hint.New("if this persists, "+newKeyHint,
			"the LAPI rejected the API key, or its database is busy (%s)", resp.StatusText())
	case resp.Status >= 300:
		return resp, errors.New("the LAPI returned " + resp.StatusText())
	}
	return resp, nil
}

// readAPIKey reads the LAPI key from the environment or from a file. Errors never contain the key.
func readAPIKey(f Feed) (string, error) {
	if f.KeyEnv != "" {
		if key := strings.TrimSpace(os.Getenv(f.KeyEnv)); key != "" {
			return key, nil
		}
		return "", hint.New("run `systemctl edit mxshield-agent` to set it for the service",
			"environment variable %s is not set", f.KeyEnv)
	}
	key, err := privsep.ReadKeyFile(f.KeyFile)
	return key, hint.Add(err, newKeyHint)
}

// decisionStream holds the new and the deleted IP bans from one response of CrowdSec's local API.
type decisionStream struct {
	bans    []banDecision
	deleted []banID
}

// A banID identifies a ban as CrowdSec does, by its type, scope and value as they were typed. One prefix can therefore
// have several bans, such as those of the Ip 192.0.2.7 and the Range 192.0.2.7/32.
type banID struct {
	prefix   netip.Prefix
	spelling uint64 // hash of the type, scope and value
}

var spellingSeed = maphash.MakeSeed()

// banDecision is a new ban from a LAPI response.
type banDecision struct {
	banID
	origin   string // where the ban came from, as reported in CrowdSec's usage metrics
	duration time.Duration
}

// decode adds the decisions in a LAPI response to s. The response has this form, where either array may be null:
//
//	{"new": [{"type": "ban", "scope": "Ip", "value": "192.0.2.1", "duration": "3h59m", ...}], "deleted": [...]}
//
// It may hold a million decisions, so they are decoded one at a time and are not kept in their JSON form.
func (s *decisionStream) decode(r io.Reader) error {
	decoder := json.NewDecoder(r)
	if first, err := decoder.Token(); err != nil || first != json.Delim('{') {
		return cmp.Or(err, errNoDecisionList)
	}

	for decoder.More() {
		key, err := decoder.Token()
		if err != nil {
			return err
		}
		switch key {
		case "new":
			err = decodeDecisions(decoder, s.addBan)
		case "deleted":
			err = decodeDecisions(decoder, s.addDeleted)
		default:
			err = decoder.Decode(new(json.RawMessage)) // skip the value
		}
		if err != nil {
			return err
		}
	}

	_, err := decoder.Token() // the closing brace
	return err
}

// addBan adds a new decision to s, unless it is not a usable ban, is only simulated, or has expired.
func (s *decisionStream) addBan(d *lapiDecision) {
	id, ok := d.banID()
	if !ok || d.Simulated {
		return
	}
	duration, err := time.ParseDuration(d.Duration)
	if err != nil || duration <= 0 {
		return
	}

	origin := unique.Make(d.originLabel()).Value() // many bans share few origins
	s.bans = append(s.bans, banDecision{banID: id, origin: origin, duration: duration})
}

func (s *decisionStream) addDeleted(d *lapiDecision) {
	if id, ok := d.banID(); ok {
		s.deleted = append(s.deleted, id)
	}
}

var errNoDecisionList = errors.New("no decision list found")

// decodeDecisions calls visit for each decision in a JSON array. The array may be null.
func decodeDecisions(decoder *json.Decoder, visit func(*lapiDecision)) error {
	first, err := decoder.Token()
	if err != nil || first == nil {
		return err
	}
	if first != json.Delim('[') {
		return errNoDecisionList
	}

	for decoder.More() {
		var decision lapiDecision
		if err := decoder.Decode(&decision); err != nil {
			return err
		}
		visit(&decision)
	}

	_, err = decoder.Token() // the closing bracket
	return err
}

// lapiDecision is the JSON form of a decision in a LAPI response.
type lapiDecision struct {
	Duration  string `json:"duration"` // time remaining until expiry
	Origin    string `json:"origin"`
	Scenario  string `json:"scenario"`
	Scope     string `json:"scope"`
	Type      string `json:"type"`
	Value     string `json:"value"`
	Simulated bool   `json:"simulated"`
}

// banID returns the identity of the ban. ok is as for prefix.
func (d *lapiDecision) banID() (id banID, ok bool) {
	id.prefix, ok = d.prefix()
	id.spelling = maphash.Comparable(spellingSeed, [...]string{d.Type, d.Scope, d.Value})
	return id, ok
}

// prefix returns the banned address or network. ok is false if the decision is not a ban or cannot apply to an SMTP
// client.
func (d *lapiDecision) prefix() (p netip.Prefix, ok bool) {
	hasAddressScope := strings.EqualFold(d.Scope, "ip") || strings.EqualFold(d.Scope, "range") // not a country or a user
	if !strings.EqualFold(d.Type, "ban") || !hasAddressScope {
		return p, false
	}

	// CrowdSec stores the value as it was typed, and gives an imported network the scope "ip".
	value := d.Value
	if network, err := netip.ParsePrefix(value); err == nil {
		value = network.Masked().String()
	}

	p, err := block.ParsePrefix(value)
	if err != nil || listfile.IsUnroutable(p) {
		return p, false
	}
	isTooWide := new(block.Prefixes).Add(p) != nil
	return p, !isTooWide
}

// originLabel returns a label for where a CrowdSec decision came from. As in CrowdSec's other bouncers, the label of a
// subscribed blocklist includes the list's name.
func (d *lapiDecision) originLabel() string {
	if d.Origin == "lists" {
		return "lists:" + d.Scenario
	}
	return d.Origin
}
