package commands

import (
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/ctl/internal/web"
)

// defaultProxyUsers are the user names under which Linux distributions run web servers.
var defaultProxyUsers = []string{"www-data", "nginx", "apache", "caddy"}

func webCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "web", Usage: "serve a web page for the helpdesk, or one for blocked senders",
		Description: "The services mxshield-web and mxshield-sender run it: `mxshieldctl manual web`.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "listen", Value: web.DefaultListen, Usage: "`WHERE`: the path of a unix socket for a web server, or a port of the loopback interface, such as 127.0.0.1:8025, for whoever has the address that is printed", EnvVars: []string{"MXSHIELD_WEB_LISTEN"}},
			&cli.BoolFlag{Name: "senders", Usage: "serve only the page on which blocked senders read why they are blocked; the default of --listen is " + web.DefaultSenderListen},
			&cli.StringSliceFlag{Name: "proxy-user", Usage: "`USER` of the web server that says who somebody is (default: www-data, nginx, apache and caddy)", EnvVars: []string{"MXSHIELD_WEB_PROXY_USER"}},
		},
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 0, 0, "web"); err != nil {
				return err
			}
			ctx, stop := signal.NotifyContext(x.Context, syscall.SIGINT, syscall.SIGTERM)
			defer stop()
			o := web.Options{Listen: x.String("listen"), Socket: inheritedFlag(x, "socket"), Log: slog.New(slog.NewTextHandler(c.err, nil))}
			var err error
			if o.ProxyUIDs, err = lookupProxyUIDs(x.StringSlice("proxy-user")); err != nil {
				return err
			}
			if x.Bool("senders") {
				if !x.IsSet("listen") {
					o.Listen = web.DefaultSenderListen
				}
				return web.NewSenderServer(o).Run(ctx)
			}
			o.OnListen = c.announceURL
			return web.New(o).Run(ctx)
		},
	}}
}

// announceURL prints the URL of the web page, which contains a secret key. Because the output of a systemd service is
// logged, a service writes the URL to a file for root instead (RuntimeDirectory= in systemd.exec(5)).
func (c *ctl) announceURL(address string) error {
	if dir := os.Getenv("RUNTIME_DIRECTORY"); dir != "" {
		file := filepath.Join(dir, "address")
		_, _ = fmt.Fprintf(c.out, "the address of the page is in %s\n", file)
		return os.WriteFile(file, []byte(address+"\n"), 0o600)
	}
	_, err := fmt.Fprintf(c.out, "Open %s\nWhoever has this address can let senders in. It works until this program ends.\n", address)
	return err
}

// lookupProxyUIDs returns the UIDs of the named users. If names is empty, it looks up defaultProxyUsers instead and
// skips the users that do not exist.
func lookupProxyUIDs(names []string) (list []uint32, err error) {
	useDefaults := len(names) == 0
	if useDefaults {
		names = defaultProxyUsers
	}
	for _, name := range names {
		u, err := user.Lookup(name)
		if err != nil {
			if useDefaults {
				continue
			}
			return nil, hint.Add(err, "--proxy-user takes the user of the web server: `ps aux` shows it")
		}
		uid, err := strconv.ParseUint(u.Uid, 10, 32)
		if err != nil {
			return nil, err
		}
		list = append(list, uint32(uid))
	}
	return list, nil
}
