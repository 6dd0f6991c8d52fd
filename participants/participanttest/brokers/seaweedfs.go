package brokers

import (
	"fmt"
	"net"
	"os/exec"
	"testing"

	"github.com/decree-tx/decree/participants/loopback/ports"
)

// SeaweedFS starts an S3-compatible store without buckets, which accepts only the given key.
func SeaweedFS(t testing.TB, accessKey, secretKey string) *Server {
	t.Helper()
	dir := t.TempDir()
	s := &Server{t: t, Address: ports.ForTest(t)}
	port := func(address string) string {
		_, port, _ := net.SplitHostPort(address)
		return port
	}
	identities := write(t, dir, "s3.json", fmt.Sprintf(
		`{"identities": [{"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": %q, "secretKey": %q}]}]}`, accessKey, secretKey))
	arguments := []string{
		"-c", guardScript, "guard", find(t, "weed", "seaweedfs"), "-logtostderr", "server", "-dir=" + dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
		"-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0",
		"-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-s3", "-s3.config=" + identities, "-s3.port=" + port(s.Address), "-s3.port.iceberg=0",
	}
	for _, flag := range []string{"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc"} {
		arguments = append(arguments, "-"+flag+"="+port(ports.ForTest(t)))
	}
	s.command = func() *exec.Cmd {
		cmd := exec.Command("/bin/sh", arguments...)
		// By default a bucket gets seven volumes, and a new server stalls for 15 seconds after the first.
		cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir, "WEED_MASTER_VOLUME_GROWTH_COPY_1=1"}
		return cmd
	}
	s.begin()
	return s
}
