package control

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strconv"

	"github.com/mxshield/mxshield/agent/block"
)

// maxBodySize is the maximum size in bytes of a JSON request, unless its route has another limit.
const maxBodySize = 64 << 10

// A request is an API request in progress.
type request struct {
	*http.Request
	server *Server
	writer http.ResponseWriter
}

// actor describes the calling user for the audit trail.
func (r *request) actor() string { return r.creds().String() }

// replyLarge sends the result of build. Only a few large responses may be in memory at once, so it first waits for a
// free slot, which it keeps until the response is written.
func (r *request) replyLarge(build func() (any, error)) {
	release, err := r.server.limiter.acquire(r.Context())
	if err != nil {
		r.reply(nil, err)
		return
	}
	defer release()

	r.reply(build())
}

// decodeBody decodes the body, which must be one JSON value of at most maxSize bytes, into v. help is the hint for a
// malformed value.
func (r *request) decodeBody(maxSize int64, v any, help string) error {
	decoder := json.NewDecoder(http.MaxBytesReader(nil, r.Body, maxSize))
	decoder.DisallowUnknownFields()

	if err := decoder.Decode(v); err != nil {
		return badRequest("invalid request: "+truncateError(err), help)
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return badRequest("invalid request: more than one JSON value", "")
	}
	return nil
}

// parseCount parses the value of a query parameter that must be in the range from low to high.
func parseCount(name, value string, low, high int) (int, error) {
	n, err := strconv.Atoi(value)
	if err != nil || n < low || n > high {
		return 0, badRequest(fmt.Sprintf("%s %.20q is out of range", name, value),
			fmt.Sprintf("use a value from %d to %d", low, high))
	}
	return n, nil
}

// parseAddr parses a single IP address. help is the hint for a range.
func parseAddr(s, help string) (netip.Addr, error) {
	p, err := parsePrefix(s)
	if err == nil && !p.IsSingleIP() {
		err = badRequest(p.String()+" is not a single IP address", help)
	}
	return p.Addr(), err
}

// parsePrefix parses an IP address or CIDR range.
func parsePrefix(s string) (netip.Prefix, error) {
	p, err := block.ParsePrefix(s)
	if err != nil {
		return p, badRequest(err.Error(),
			"use an IP address or CIDR range such as 192.0.2.7, 192.0.2.0/24 or 2001:db8::/64")
	}
	return p, nil
}
