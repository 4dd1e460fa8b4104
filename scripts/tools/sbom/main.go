// Command sbom prints a software bill of materials for Go programs, as a CycloneDX document for vulnerability scanners:
//
//	sbom VERSION PROGRAM...
//
// It reads the module list that the linker embeds in each program (see `go version -m PROGRAM`), so it lists exactly
// the modules that were linked in.
package main

import (
	"debug/buildinfo"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

type component struct {
	Type    string `json:"type"`
	Ref     string `json:"bom-ref"`
	Name    string `json:"name"`
	Version string `json:"version"`
	PURL    string `json:"purl"`
}

func newComponent(kind, path, version string) component {
	purl := "pkg:golang/" + path + "@" + version
	return component{Type: kind, Ref: purl, Name: path, Version: version, PURL: purl}
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 2 {
		return errors.New("usage: sbom VERSION PROGRAM")
	}

	var components []component
	mainModule := ""
	for _, program := range args[1:] {
		info, err := buildinfo.ReadFile(program)
		if err != nil {
			return err
		}
		mainModule = info.Main.Path

		// Scanners identify the Go standard library by the name stdlib.
		components = append(components, newComponent("library", "stdlib", strings.TrimPrefix(info.GoVersion, "go")))
		for _, module := range info.Deps {
			if module.Replace != nil {
				module = module.Replace
			}
			components = append(components, newComponent("library", module.Path, module.Version))
		}
	}

	slices.SortFunc(components, func(a, b component) int { return strings.Compare(a.PURL, b.PURL) })
	out := json.NewEncoder(os.Stdout)
	out.SetIndent("", "  ")
	return out.Encode(map[string]any{
		"bomFormat":   "CycloneDX",
		"specVersion": "1.5",
		"version":     1,
		"metadata":    map[string]any{"component": newComponent("application", mainModule, args[0])},
		"components":  slices.Compact(components),
	})
}
