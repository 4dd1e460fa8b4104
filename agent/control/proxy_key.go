package control

// LockoutMarker is the file that the service mxshield-web creates while it rejects all requests, because they lack the
// reverse proxy's key. The agent reports it as a warning.
const LockoutMarker = "/run/mxshield-web/locked-out"

// ProxyKeyRemedy says how to make the reverse proxy of the helpdesk page send its key.
const ProxyKeyRemedy = "add `include /etc/mxshield-web/nginx-*.conf;` to the page's location in nginx, " +
	"or `IncludeOptional /etc/mxshield-web/apache-*.conf` in Apache, and reload the proxy; " +
	"see `mxshieldctl manual web`"
