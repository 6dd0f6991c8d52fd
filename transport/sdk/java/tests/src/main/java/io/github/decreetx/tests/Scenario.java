package io.github.decreetx.tests;

import io.github.decreetx.Decree;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.Proxy;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/**
 * The scenario program that cmd/internal/tests/orm drives. It reads one JSON request per line, runs it through the stack that its
 * argument names, and prints one JSON response per line.
 */
final class Scenario {
    static final JsonMapper JSON = new JsonMapper();
    static final Semaphore RESUME = new Semaphore(0);

    private static final PrintStream OUT = new PrintStream(System.out, true, StandardCharsets.UTF_8);
    private static volatile Thread worker;

    private Scenario() {}

    public static void main(String[] args) throws Exception {
        System.setOut(System.err); // for the logs
        Stack stack = args[0].equals("jdbc") ? new JdbcStack(Decree.builder().build()) : JpaStack.start(JpaStack.WithDecree.class);
        onSignal("USR2", () -> {
            if (worker != null) {
                worker.interrupt();
            }
            print(Map.of("interrupted", true));
        });
        var requests = Executors.newSingleThreadExecutor();
        print(Map.of("ready", true, "routes", Escapes.routes(stack)));
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines().forEach(line -> {
            if (line.isEmpty()) {
                RESUME.release();
                return;
            }
            JsonNode request = JSON.readTree(line);
            requests.execute(() -> { // The executor clears an interrupt that came too late for the previous request.
                worker = Thread.currentThread();
                print(new Request(stack, request).run());
            });
        });
        Runtime.getRuntime().halt(0);
    }

    static void print(Object message) {
        OUT.println(JSON.writeValueAsString(message));
    }

    /** Uses reflection, because naming sun.misc.Signal causes a warning that cannot be suppressed. */
    private static void onSignal(String name, Runnable action) throws ReflectiveOperationException {
        Class<?> signal = Class.forName("sun.misc.Signal");
        Class<?> handler = Class.forName("sun.misc.SignalHandler");
        Object listener = Proxy.newProxyInstance(handler.getClassLoader(), new Class<?>[] {handler}, (proxy, method, args) -> {
            action.run();
            return null;
        });
        signal.getMethod("handle", signal, handler).invoke(null, signal.getConstructor(String.class).newInstance(name), listener);
    }
}
