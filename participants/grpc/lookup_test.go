package grpcparticipant_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/net/dns/dnsmessage"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver/dns"

	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// When a service's DNS record changes, the next connection uses the new address without waiting for
// a cache to expire.

// resolveAs points the default resolver at a test DNS server that resolves every name to address.
func resolveAs(t *testing.T, address *atomic.Pointer[net.IP]) {
	t.Helper()
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	go func() {
		packet := make([]byte, 512)
		for {
			n, from, err := server.ReadFrom(packet)
			if err != nil {
				return
			}
			var m dnsmessage.Message
			if m.Unpack(packet[:n]) != nil || len(m.Questions) != 1 {
				continue
			}
			m.Response, m.Additionals = true, nil
			if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
				m.Answers = []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class, TTL: 3600},
					Body:   &dnsmessage.AResource{A: [4]byte(address.Load().To4())},
				}}
			}
			if answer, err := m.Pack(); err == nil {
				server.WriteTo(answer, from) // The resolver retries if this fails.
			}
		}
	}()
	before := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = before })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "udp", server.LocalAddr().String())
	}}
}

func TestReconnectResolvesNameAgain(t *testing.T) {
	// The driver must not depend on gRPC's own resolver, which waits between two lookups. Here
	// that resolver would never look again.
	dns.SetMinResolutionInterval(24 * time.Hour)
	defer dns.SetMinResolutionInterval(30 * time.Second) // gRPC's default

	serve := func(address, vote string) *grpc.Server {
		l, err := net.Listen("tcp", address)
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			t.Skip("this system has one loopback address only: ", err)
		}
		if err != nil {
			t.Fatal(err)
		}
		s := grpc.NewServer()
		participantv1.RegisterParticipantServer(s, &raw{prepare: func(*participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
			return &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_ABORT, Reason: vote}, nil
		}})
		go s.Serve(l)
		t.Cleanup(s.Stop)
		return s
	}
	port := netip.MustParseAddrPort(ports.ForTest(t)).Port()

	var address atomic.Pointer[net.IP]
	first, second := net.IPv4(127, 0, 0, 1), net.IPv4(127, 0, 0, 2)
	address.Store(&first)
	resolveAs(t, &address)
	old := serve(fmt.Sprintf("127.0.0.1:%d", port), "the first")
	serve(fmt.Sprintf("127.0.0.2:%d", port), "the second")

	yes := true
	config, err := json.Marshal(grpcparticipant.Config{Target: fmt.Sprintf("service.example.:%d", port), Insecure: &yes})
	if err != nil {
		t.Fatal(err)
	}
	p, err := grpcparticipant.Driver{}.Open(t.Context(), participants.Registration{Name: "a", Config: config}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	asked := func(want string) {
		t.Helper()
		poll.NoError(t, "an answer from "+want, func() error {
			vote, err := p.Prepare(bounded(t), newBranch("x"))
			if err == nil && vote.Reason != want {
				return fmt.Errorf("%s answered", vote.Reason)
			}
			return err
		})
	}
	asked("the first")
	address.Store(&second)
	old.Stop()
	asked("the second")
}
