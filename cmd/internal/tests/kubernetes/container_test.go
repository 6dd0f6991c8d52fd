package kubernetes

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// container and volume have the fields that the chart and the tests' values use.
type container struct {
	Name, Image string
	Args        []string
	Env         []struct {
		Name, Value string
		ValueFrom   struct{ FieldRef struct{ FieldPath string } }
	}
	EnvFrom      []struct{ SecretRef struct{ Name string } }
	Ports        []port
	VolumeMounts []struct {
		Name, MountPath string
		ReadOnly        bool
	}
	StartupProbe, ReadinessProbe, LivenessProbe *probe
}

type port struct {
	Name          string
	ContainerPort int
}

type volume struct {
	Name                  string
	ConfigMap, Secret     *fileSource
	Projected             *struct{} // always the service account
	PersistentVolumeClaim *struct{ ClaimName, uid string }
}

type fileSource struct {
	Name, SecretName string
	DefaultMode      os.FileMode
	Items            []struct{ Key, Path string }
}

// command prepares a container as the Dockerfile describes it: a read-only root with only the binary.
func (s *sandbox) command(ctx context.Context, c container) (*exec.Cmd, error) {
	env := map[string]string{"DECREE_DATA_DIR": "/var/lib/decree", "KUBERNETES_SERVICE_HOST": hostIP, "KUBERNETES_SERVICE_PORT": apiPort}
	for _, from := range c.EnvFrom {
		values, err := s.read(fileSource{SecretName: from.SecretRef.Name})
		if err != nil {
			return nil, err
		}
		maps.Copy(env, values)
	}
	for _, e := range c.Env {
		if env[e.Name] = e.Value; e.ValueFrom.FieldRef.FieldPath == "metadata.name" {
			env[e.Name] = s.Metadata.Name
		}
	}

	root := must(os.MkdirTemp(s.volumePath(""), "root"))
	check(os.Chmod(root, 0o755))
	check(os.Mkdir(root+"/etc", 0o755))
	check(os.Mkdir(root+"/proc", 0o755))
	check(os.WriteFile(root+"/etc/resolv.conf", resolvConf(s.Metadata.Namespace), 0o644))
	if err := os.Link(workPath(strings.TrimPrefix(c.Image, "decree:"), "decree"), root+"/decree"); err != nil {
		return nil, err
	}
	script := fmt.Sprintf("mount --bind -o ro %[1]q %[1]q; mount -t proc proc %[1]q/proc\n", root)
	for _, m := range c.VolumeMounts {
		check(os.MkdirAll(root+m.MountPath, 0o755))
		mode := map[bool]string{true: "ro", false: "rw"}[m.ReadOnly]
		script += fmt.Sprintf("mount --bind -o %s %q %q\n", mode, s.volumePath(m.Name), root+m.MountPath)
	}

	// "ip netns exec" also creates a mount namespace.
	cmd := exec.CommandContext(ctx, "ip", "netns", "exec", s.Metadata.UID, "sh", "-ec", script+`exec env -i "$@"`, "sh")
	var references []string
	for name, value := range env {
		cmd.Args = append(cmd.Args, name+"="+value)
		references = append(references, "$("+name+")", value)
	}
	user := s.Spec.SecurityContext
	cmd.Args = append(cmd.Args, must(exec.LookPath("chroot")), fmt.Sprintf("--userspec=%d:%d", user.RunAsUser, user.RunAsGroup), fmt.Sprint("--groups=", user.FSGroup), root, "/decree")
	for _, arg := range c.Args {
		cmd.Args = append(cmd.Args, strings.NewReplacer(references...).Replace(arg))
	}
	return cmd, nil
}

func (p pod) volumePath(name string) string { return workPath("pods", p.Metadata.UID, name) }

// mountVolumes waits until all volumes are available, and keeps their files current until ctx ends.
func (s *sandbox) mountVolumes(ctx context.Context) bool {
	check(os.MkdirAll(s.volumePath(""), 0o755))
	for _, v := range s.Spec.Volumes {
		dir := s.volumePath(v.Name)
		if claim := v.PersistentVolumeClaim; claim != nil {
			check(os.MkdirAll(workPath("volumes", claim.uid, "lost+found"), 0o700)) // as on a new ext4 volume
			check(os.Symlink(workPath("volumes", claim.uid), dir))
		}
		check(os.MkdirAll(dir, 0o755))
		check(os.Chown(dir, 0, s.Spec.SecurityContext.FSGroup))
		check(os.Chmod(dir, 0o775|os.ModeSetgid))
		if v.Projected != nil {
			var token struct{ Status struct{ Token string } }
			check(s.api.call("POST", s.path("serviceaccounts", s.Spec.ServiceAccountName)+"/token", object{}, &token))
			writeFiles(dir, map[string]string{"token": token.Status.Token, "ca.crt": string(must(os.ReadFile(workPath("ca.pem"))))}, 0o644)
		}
		if source := cmp.Or(v.ConfigMap, v.Secret); source != nil {
			written := make(chan struct{})
			go s.follow(ctx, *source, dir, sync.OnceFunc(func() { close(written) }))
			select {
			case <-written:
			case <-ctx.Done():
				return false
			}
		}
	}
	return true
}

// follow copies a ConfigMap or Secret into dir whenever it changes.
func (s *sandbox) follow(ctx context.Context, source fileSource, dir string, written func()) {
	var current map[string]string
	for again := true; again; again = async.Sleep(ctx, 2*time.Second) {
		if files, err := s.read(source); s.note(err) == nil && !maps.Equal(files, current) {
			writeFiles(dir, files, source.DefaultMode)
			current = files
			written()
		}
	}
}

func (s *sandbox) read(source fileSource) (map[string]string, error) {
	path := s.path("configmaps", source.Name)
	if source.SecretName != "" {
		path = s.path("secrets", source.SecretName)
	}
	var read struct{ Data map[string]string }
	if err := s.api.call("GET", path, nil, &read); err != nil {
		return nil, err
	}
	if source.SecretName != "" {
		for key, value := range read.Data {
			read.Data[key] = string(must(base64.StdEncoding.DecodeString(value)))
		}
	}
	if source.Items == nil {
		return read.Data, nil
	}
	files := map[string]string{}
	for _, item := range source.Items {
		var found bool
		if files[item.Path], found = read.Data[item.Key]; !found {
			return nil, fmt.Errorf("%s has no key %s", path, item.Key)
		}
	}
	return files, nil
}

// writeFiles replaces all files at once by swapping a symbolic link, as the kubelet does.
func writeFiles(dir string, files map[string]string, mode os.FileMode) {
	version := must(os.MkdirTemp(dir, ".."))
	check(os.Chmod(version, 0o755|os.ModeSetgid))
	for name, content := range files {
		check(os.WriteFile(filepath.Join(version, name), []byte(content), mode))
		if err := os.Symlink("..data/"+name, filepath.Join(dir, name)); !os.IsExist(err) {
			check(err)
		}
	}
	check(os.Symlink(filepath.Base(version), dir+"/..next"))
	check(os.Rename(dir+"/..next", dir+"/..data"))
}
