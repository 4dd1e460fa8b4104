package mtaconf

import (
	"context"
	"strings"
)

// SMTPPorts returns the ports of the services in Postfix's master.cf that accept SMTP over TCP, on any address.
func SMTPPorts(ctx context.Context, opts DiscoverOptions) (ports []uint16, err error) {
	opts.setDefaults()
	services, err := opts.postconf(ctx, "-M")
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(services) {
		f := strings.Fields(line) // see parseServices for the columns
		if len(f) < 8 || f[1] != "inet" || f[7] != "smtpd" && f[7] != "postscreen" {
			continue
		}
		if port, ok := servicePort(f[0]); ok {
			ports = append(ports, port)
		}
	}
	return ports, nil
}
