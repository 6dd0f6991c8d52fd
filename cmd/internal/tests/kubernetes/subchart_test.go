package kubernetes

import "testing"

// parentChart has a Service that is named after the release, as that of "helm create" often is.
const parentChart = `mkdir -p shop/charts shop/templates
	echo '{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: decree, version: "*", condition: decree.enabled}]}' >shop/Chart.yaml
	echo '{{ if .Values.web }}
kind: Service
apiVersion: v1
metadata: {name: {{ .Release.Name }}}
spec: {selector: {app.kubernetes.io/name: {{ .Release.Name }}}, ports: [{port: 80}]}
{{ end }}' >shop/templates/web.yaml`

// testSubchart upgrades an old subchart whose nodes have the release's name, and then installs a new one.
func testSubchart(t *testing.T, w *world) {
	term := w.newTerminal(t, "parent")
	const newChart = "rm -r shop/charts/decree; cp -RP scripts/kubernetes/chart/. shop/charts/decree\n"
	term.release = "old"
	term.run(parentChart + "\ncp -RL " + oldChart() + " shop/charts/decree; helm install old shop --set decree.fullnameOverride=old,decree.image=" + oldImage)
	claims := term.claims()
	term.values = object{"decree": object{"image": newImage, "enabled": true}, "global": object{"region": "eu"}}
	term.mustFail(newChart+"helm upgrade old shop -f values.yaml --set decree.fullnameOverride=tx", "set fullnameOverride to old")
	term.mustNotSync("old shop", "set fullnameOverride to old")
	stop := term.watchMajority()
	defer stop()
	term.run("helm upgrade old shop -f values.yaml")
	stop()
	term.awaitReady(3, newImage)
	term.run(`helm uninstall old; kubectl wait --for=delete pod -l app.kubernetes.io/name=old --timeout 5m
		helm install old shop -f values.yaml`)
	term.awaitReady(3, newImage)
	if now := term.claims(); now != claims {
		t.Fatalf("the claims were %s\nand are now %s", claims, now)
	}
	term.run("helm uninstall old")

	term.release = "shop-decree"
	term.values = object{"web": true, "decree": object{"image": newImage, "user": object{"uid": 1000680000, "gid": 4000}}}
	term.run("helm install shop shop -f values.yaml")
	pods := term.awaitReady(3, newImage)
	term.run(`test "$(kubectl get service shop -o jsonpath={.spec.ports[*].port})" = 80
		test -z "$(kubectl get pods -l app.kubernetes.io/name=shop -o name)"
		find ` + pods[0].volumePath("data") + `/ -type f -uid 1000680000 -gid 4000 | grep .
		helm upgrade shop shop -f values.yaml`)
	term.mustBeUntouched(pods...)
}
