// Command image builds a container image from a directory tree. It is called by build.sh:
//
//	image VERSION ARCH ROOT OUT.tar
//
// ARCH is a GOARCH value. The output is a tar archive of an OCI image layout. It also has the manifest.json of `docker
// save`, which Docker needs unless it stores images in containerd. To make the output reproducible, all files are owned
// by root and have the modification time SOURCE_DATE_EPOCH.
package main

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"
)

// imageName has the registry localhost, so that Docker and Podman agree on it and never pull it from a public registry.
const imageName = "localhost/mxshield:latest"

const mediaTypePrefix = "application/vnd.oci.image."

// An object is a JSON object. Its keys are encoded in sorted order.
type object = map[string]any

// A file is a member of a tar archive. The name of a directory ends in a slash.
type file struct {
	name string
	mode int64
	body []byte
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 4 {
		return errors.New("usage: image VERSION ARCH ROOT OUT.tar")
	}
	version, arch, root, out := args[0], args[1], args[2], args[3]

	epoch, err := strconv.ParseInt(os.Getenv("SOURCE_DATE_EPOCH"), 10, 64)
	if err != nil {
		return fmt.Errorf("SOURCE_DATE_EPOCH: %w", err)
	}
	created := time.Unix(epoch, 0).UTC()

	files, err := readTree(os.DirFS(root))
	if err != nil {
		return fmt.Errorf("read %s: %w", root, err)
	}
	layer, err := buildTar(files, created)
	if err != nil {
		return err
	}

	layout := buildLayout(layer, version, arch, created)
	archive, err := buildTar(layout, created)
	if err != nil {
		return err
	}
	return os.WriteFile(out, archive, 0o644)
}

// readTree returns the files and directories of root, with modes that do not depend on the umask.
func readTree(root fs.FS) (files []file, err error) {
	err = fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}

		f := file{name: name, mode: 0o644}
		isExecutable := info.Mode()&0o100 != 0 // also true for directories
		if isExecutable {
			f.mode = 0o755
		}

		switch {
		case d.IsDir():
			f.name += "/"
		case d.Type().IsRegular():
			f.body, err = fs.ReadFile(root, name)
		default:
			err = fmt.Errorf("%s is not a regular file", name)
		}
		files = append(files, f)
		return err
	})
	return files, err
}

// buildLayout returns the files of an image with one uncompressed layer. Keep its settings in line with the
// Containerfile.
//
// The parts refer to each other by SHA-256 digest, and are stored under that name in blobs/: index.json points to the
// manifest, which points to the config and the layer.
func buildLayout(layer []byte, version, arch string, created time.Time) []file {
	config := encode(object{
		"created":      created,
		"os":           "linux",
		"architecture": arch,
		"rootfs":       object{"type": "layers", "diff_ids": []string{digest(layer)}},
		"history":      []object{{"created": created, "created_by": "make image"}},
		"config": object{
			"Env": []string{
				"PATH=/usr/sbin:/usr/bin",
				"MXSHIELD_CONTAINER=mxshield",
				"STATE_DIRECTORY=/var/lib/mxshield",
			},
			"Cmd": []string{"mxshield-agent"},
			"Labels": object{
				"org.opencontainers.image.source":  "https://github.com/mxshield/mxshield",
				"org.opencontainers.image.version": version,
			},
		},
	})

	manifest := encode(object{
		"schemaVersion": 2,
		"mediaType":     mediaTypePrefix + "manifest.v1+json",
		"config":        descriptor("config.v1+json", config),
		"layers":        []object{descriptor("layer.v1.tar", layer)},
	})

	entry := descriptor("manifest.v1+json", manifest)
	entry["platform"] = object{"os": "linux", "architecture": arch}
	entry["annotations"] = object{"org.opencontainers.image.ref.name": imageName, "io.containerd.image.name": imageName}
	index := object{"schemaVersion": 2, "mediaType": mediaTypePrefix + "index.v1+json", "manifests": []object{entry}}

	dockerManifest := []object{{
		"RepoTags": []string{imageName},
		"Config":   blobPath(config),
		"Layers":   []string{blobPath(layer)},
	}}

	return []file{
		{"oci-layout", 0o644, encode(object{"imageLayoutVersion": "1.0.0"})},
		{"index.json", 0o644, encode(index)},
		{"manifest.json", 0o644, encode(dockerManifest)},
		{"blobs/", 0o755, nil},
		{"blobs/sha256/", 0o755, nil},
		{blobPath(manifest), 0o644, manifest},
		{blobPath(config), 0o644, config},
		{blobPath(layer), 0o644, layer},
	}
}

func digest(blob []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(blob)) }

func blobPath(blob []byte) string { return fmt.Sprintf("blobs/sha256/%x", sha256.Sum256(blob)) }

// descriptor returns a reference to a blob, in the form that the OCI image specification defines.
func descriptor(mediaType string, blob []byte) object {
	return object{"mediaType": mediaTypePrefix + mediaType, "digest": digest(blob), "size": len(blob)}
}

// encode returns the JSON encoding of a value that is known to have one.
func encode(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

func buildTar(files []file, modTime time.Time) ([]byte, error) {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, f := range files {
		h := &tar.Header{Typeflag: tar.TypeReg, Name: f.name, Mode: f.mode, Size: int64(len(f.body)), ModTime: modTime}
		if strings.HasSuffix(f.name, "/") {
			h.Typeflag = tar.TypeDir
		}
		if err := w.WriteHeader(h); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.body); err != nil {
			return nil, err
		}
	}

	err := w.Close()
	return out.Bytes(), err
}
