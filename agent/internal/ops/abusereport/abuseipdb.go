package abusereport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
	"github.com/mxshield/mxshield/agent/internal/lib/retry"
)

// AbuseIPDBURL is the base URL of the AbuseIPDB API (https://docs.abuseipdb.com/api/v2). Tests replace it.
var AbuseIPDBURL = "https://api.abuseipdb.com/api/v2"

// AbuseIPDB is a client for the AbuseIPDB API. It is safe for concurrent use.
type AbuseIPDB struct {
	baseURL, apiKey  string
	client           *fetch.Client
	lastRateLimitErr atomic.Pointer[fetch.RetryAfterError] // last rate limit error of Check
}

// NewAbuseIPDB returns an AbuseIPDB client. The api parameter is the base URL, usually [AbuseIPDBURL].
func NewAbuseIPDB(api, key, agent string) *AbuseIPDB {
	return &AbuseIPDB{
		baseURL: api,
		apiKey:  key,
		client: fetch.New(fetch.Options{
			UserAgent: agent,
			Secrets:   []string{key},
			MaxBytes:  64 << 10,
			Timeout:   10 * time.Second,
		}),
	}
}

// Score is the reputation of an IP address at AbuseIPDB.
type Score struct {
	Confidence   int       `json:"abuseConfidenceScore"` // confidence that the address is abusive, in percent
	Reports      int       `json:"totalReports"`         // number of reports in the last 90 days
	Reporters    int       `json:"numDistinctUsers"`
	LastReported time.Time `json:"lastReportedAt"`
}

// Check looks up an IP address. After reaching the daily rate limit, it sends no request until the retry time that
// AbuseIPDB specified.
func (d *AbuseIPDB) Check(ctx context.Context, a netip.Addr) (s Score, err error) {
	if rateLimitErr := d.lastRateLimitErr.Load(); rateLimitErr != nil && time.Now().Before(rateLimitErr.Until) {
		return s, rateLimitErr
	}

	query := url.Values{"ipAddress": {a.String()}, "maxAgeInDays": {"90"}}
	err = d.call(ctx, http.MethodGet, "/check?"+query.Encode(), nil, &s)
	if rateLimit, ok := errors.AsType[*fetch.RetryAfterError](err); ok {
		d.lastRateLimitErr.Store(rateLimit)
	}
	return s, err
}

// ErrDuplicateReport means that this account has already reported the address to AbuseIPDB in the last 15 minutes.
var ErrDuplicateReport = errors.New("the IP address was already reported in the last 15 minutes")

// Report submits a report to AbuseIPDB.
func (d *AbuseIPDB) Report(ctx context.Context, report *IPReport) error {
	form := url.Values{
		"ip":         {report.Source.String()},
		"categories": {report.Categories},
		"comment":    {report.Comment},
		"timestamp":  {report.Time.UTC().Format(time.RFC3339)},
	}
	return d.call(ctx, http.MethodPost, "/report", strings.NewReader(form.Encode()), new(struct{}))
}

// Withdraw deletes this account's reports about an IP address.
func (d *AbuseIPDB) Withdraw(ctx context.Context, a netip.Addr) error {
	query := url.Values{"ipAddress": {a.String()}}
	return d.call(ctx, http.MethodDelete, "/clear-address?"+query.Encode(), nil, new(struct{}))
}

// call sends a request and decodes the "data" field of the response into data. form is the URL-encoded request body,
// or nil.
func (d *AbuseIPDB) call(ctx context.Context, method, path string, form io.Reader, data any) error {
	req, err := http.NewRequestWithContext(ctx, method, d.baseURL+path, form)
	if err != nil {
		return err
	}
	if form != nil {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	req.Header.Set("Key", d.apiKey)
	req.Header.Set("Accept", "application/json")

	resp, err := d.client.Do(ctx, req)
	if resp == nil {
		return err
	}

	var body struct {
		Data   json.RawMessage
		Errors []struct {
			Source struct{ Parameter string }
		}
	}
	decodeErr := json.Unmarshal(resp.Body, &body) // error pages are not JSON

	switch {
	case resp.Status == http.StatusTooManyRequests && len(body.Errors) > 0 && body.Errors[0].Source.Parameter == "ip":
		return ErrDuplicateReport // a 429 response caused by the daily rate limit would not name a parameter
	case err != nil:
		return err
	case resp.Status == http.StatusUnauthorized || resp.Status == http.StatusForbidden:
		return hint.New("check the file set in abuseipdb.key_file; your API keys are at https://www.abuseipdb.com/account/api",
			"AbuseIPDB rejected the API key")
	case resp.Status == http.StatusUnprocessableEntity:
		return retry.Permanent(errors.New("AbuseIPDB rejected the report"))
	case resp.Status != http.StatusOK:
		return fmt.Errorf("AbuseIPDB returned %s", resp.StatusText())
	case decodeErr != nil || len(body.Data) == 0 || json.Unmarshal(body.Data, data) != nil:
		return errors.New("invalid response from AbuseIPDB")
	}
	return nil
}
