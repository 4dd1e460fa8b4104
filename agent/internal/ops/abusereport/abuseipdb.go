package abusereport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
)

// AbuseIPDBURL is where AbuseIPDB answers (https://docs.abuseipdb.com/api/v2). Tests replace it.
var AbuseIPDBURL = "https://api.abuseipdb.com/api/v2"

// AbuseIPDB asks the service of that name, and reports to it. Its methods may be called at the same time.
type AbuseIPDB struct {
	api, key string
	client   *fetch.Client
	limit    atomic.Pointer[fetch.Later] // of Check
}

// NewAbuseIPDB returns a client. api is usually [AbuseIPDBURL].
func NewAbuseIPDB(api, key, agent string) *AbuseIPDB {
	return &AbuseIPDB{api: api, key: key, client: fetch.New(fetch.Options{Agent: agent, Secrets: []string{key}, MaxBytes: 64 << 10, Timeout: 10 * time.Second})}
}

// Score is what AbuseIPDB knows of an address.
type Score struct {
	Confidence int       `json:"abuseConfidenceScore"` // that it is an attacker, in percent
	Reports    int       `json:"totalReports"`         // in the last 90 days
	Reporters  int       `json:"numDistinctUsers"`
	Last       time.Time `json:"lastReportedAt"`
}

// Check asks about an address. After the limit of the day it does not ask before AbuseIPDB wants to be asked again.
func (d *AbuseIPDB) Check(ctx context.Context, a netip.Addr) (s Score, err error) {
	if l := d.limit.Load(); l != nil && time.Now().Before(l.Until) {
		return s, l
	}
	q := url.Values{"ipAddress": {a.String()}, "maxAgeInDays": {"90"}}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, d.api+"/check?"+q.Encode(), nil)
	if err != nil {
		return s, err
	}
	err = d.do(ctx, r, &s)
	var later *fetch.Later
	if errors.As(err, &later) {
		d.limit.Store(later)
	}
	return s, err
}

// ErrRepeated says that AbuseIPDB has a report of ours about the address from the last 15 minutes.
var ErrRepeated = errors.New("the address was reported in the last 15 minutes")

// refused is an answer that will be the same at the next try.
type refused struct{ error }

// Report tells of an address.
func (d *AbuseIPDB) Report(ctx context.Context, n *Notice) error {
	form := url.Values{
		"ip": {n.Source.String()}, "categories": {n.Categories}, "comment": {n.Comment}, "timestamp": {n.Time.UTC().Format(time.RFC3339)},
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, d.api+"/report", strings.NewReader(form.Encode()))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	return d.do(ctx, r, new(struct{}))
}

// TakeBack deletes what we have reported about an address.
func (d *AbuseIPDB) TakeBack(ctx context.Context, a netip.Addr) error {
	q := url.Values{"ipAddress": {a.String()}}
	r, err := http.NewRequestWithContext(ctx, http.MethodDelete, d.api+"/clear-address?"+q.Encode(), nil)
	if err != nil {
		return err
	}
	return d.do(ctx, r, new(struct{}))
}

// do sends a request, and reads the "data" of the answer into v.
func (d *AbuseIPDB) do(ctx context.Context, r *http.Request, v any) error {
	r.Header.Set("Key", d.key)
	r.Header.Set("Accept", "application/json")
	a, err := d.client.Do(ctx, r)
	if a == nil {
		return err
	}
	var body struct {
		Data   json.RawMessage
		Errors []struct {
			Source struct{ Parameter string }
		}
	}
	bad := json.Unmarshal(a.Body, &body) // an error page is no JSON
	switch {
	case a.Status == http.StatusTooManyRequests && len(body.Errors) > 0 && body.Errors[0].Source.Parameter == "ip":
		return ErrRepeated // the other 429 is the limit of the day, and has no source
	case err != nil:
		return err
	case a.Status == http.StatusUnauthorized || a.Status == http.StatusForbidden:
		return hint.New("abuseipdb.key_file in the config names the file with the key; https://www.abuseipdb.com/account/api has it", "AbuseIPDB refuses the key")
	case a.Status == http.StatusUnprocessableEntity:
		return refused{errors.New("AbuseIPDB does not take the report")}
	case a.Status != http.StatusOK:
		return fmt.Errorf("AbuseIPDB answers %s", a.Says())
	case bad != nil || len(body.Data) == 0 || json.Unmarshal(body.Data, v) != nil:
		return errors.New("AbuseIPDB answers something that is not to be understood")
	}
	return nil
}
