package mtaconf

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func addPostfixProxies(ctx context.Context, o *DiscoverOptions, p *Proxies) error {
	params := []string{
		"postscreen_upstream_proxy_protocol", "smtpd_upstream_proxy_protocol",
		"smtpd_authorized_xclient_hosts", "inet_interfaces",
	}
	return eachPostfixInstance(ctx, o, params, withServices, func(s *postfixSettings) {
		p.addPostfixInstance(ctx, o, s)
	})
}

// addPostfixInstance adds the settings of one instance. Postfix has a list of hosts for XCLIENT, but none for the PROXY
// protocol, which is turned on for a whole service:
//
//	192.0.2.25:10025 inet n - n - - smtpd -o smtpd_upstream_proxy_protocol=haproxy
func (p *Proxies) addPostfixInstance(ctx context.Context, o *DiscoverOptions, settings *postfixSettings) {
	// Sort the hosts on which the services listen by port, and by whether they require the PROXY protocol.
	proxied := map[uint16][]string{}
	direct := map[uint16][]string{}
	for _, service := range smtpServices(settings.masterCF) {
		if service.command == "smtpd" {
			const name = "smtpd_authorized_xclient_hosts"
			p.trust("Postfix "+name, splitList(settings.serviceParam(service.id(), name)))
		}
		port, ok := service.tcpPort()
		if !ok || !o.Running.MayInclude(maillog.Postfix) {
			continue
		}

		hostEnd := max(0, strings.LastIndex(service.name, ":")) // the name is [HOST:]PORT
		host := service.name[:hostEnd]
		hosts := splitList(cmp.Or(host, settings.mainParams["inet_interfaces"], "all"))
		if settings.serviceParam(service.id(), service.command+"_upstream_proxy_protocol") != "" {
			proxied[port] = append(proxied[port], hosts...)
		} else {
			direct[port] = append(direct[port], hosts...)
		}
	}

	// Add the proxied listeners, except on the addresses where a direct service has the same port.
	for _, port := range slices.Sorted(maps.Keys(proxied)) {
		var directAddrs []netip.Addr
		for _, host := range direct[port] {
			addrs, _ := o.listenAddrs(ctx, host) // at worst, the other listener is taken to include these addresses
			directAddrs = append(directAddrs, slices.DeleteFunc(addrs, isWildcard)...)
		}
		for _, host := range proxied[port] {
			p.addListener(ctx, o, host, port, directAddrs...)
		}
	}
}
