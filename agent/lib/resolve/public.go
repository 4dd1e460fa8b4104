package resolve

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// This file looks up the site's own records as other sites see them. The stub of systemd-resolved hides them: it
// answers for the host's names and for those in /etc/hosts by itself, and denies that they have other records.

// These limit the wait for the upstream servers, so that the caller has time left for the stub.
const (
	upstreamWait       = 3 * time.Second // enough to try a second server
	silentUpstreamWait = 100 * time.Millisecond
)

var errSilentUpstream = errors.New("its upstream servers do not answer the agent")

// Public returns the resolver for the site's public records. That is r, unless resolv.conf names only the stub of
// systemd-resolved. The result's Lookup method then queries the stub's upstream servers, and falls back to r if that
// fails or would violate the stub's settings.
//
// Public reads those settings, so call it again for each series of lookups. Closing r also closes the result.
func (r *Resolver) Public() *Resolver {
	if r.public == nil {
		return r
	}
	servers, err := ReadConf(r.opts.ResolvConf)
	if err != nil || slices.ContainsFunc(servers, isNotStub) {
		return r
	}

	routing := readStubRouting(r.opts.SystemdRoot)
	r.public.mu.Lock()
	defer r.public.mu.Unlock()
	r.public.routing = routing
	return r.public
}

func isNotStub(server netip.AddrPort) bool {
	addr := server.Addr().String()
	return addr != "127.0.0.53" && addr != "127.0.0.54"
}

// lookupPublic implements Lookup for the result of Public.
func (r *Resolver) lookupPublic(ctx context.Context, name string, qtype uint16) (Answer, error) {
	r.mu.Lock()
	needsStub := r.routing.checkBypass(name) != nil
	wait := upstreamWait
	if r.isSilent {
		wait = silentUpstreamWait // the query continues, so a later response is noticed
	}
	r.mu.Unlock()
	if needsStub {
		return r.stub.Lookup(ctx, name, qtype)
	}

	upstreamCtx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	answer, err := r.lookup(upstreamCtx, name, qtype, useCache)
	lookupErr, failed := errors.AsType[*Error](err)
	if !failed || ctx.Err() != nil {
		return answer, err
	}

	if upstreamCtx.Err() != nil || lookupErr.indicatesServerDown() {
		r.mu.Lock()
		r.isSilent = true
		r.mu.Unlock()
	}
	return r.stub.Lookup(ctx, name, qtype)
}

// StubNote returns a note for the operator if r is the result of Public, but has to look up one of the names at the
// stub. Otherwise it returns "". Call it after the lookups.
func (r *Resolver) StubNote(names []string) string {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, name := range names {
		err := r.routing.checkBypass(name)
		if err == nil && r.isSilent {
			err = errSilentUpstream
		}
		if err != nil {
			return fmt.Sprintf("the results for your own DNS records are in doubt: systemd-resolved may answer from "+
				"/etc/hosts, and is not bypassed because %v; set dns.resolvers to see the public records", err)
		}
	}
	return ""
}
