package io.github.decreetx;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.SQLException;

/** Intercepts the calls to an object of a JDBC driver. */
final class Proxies {
    private Proxies() {}

    /** Returns a proxy that is equal only to itself, and that unwraps to itself if it can. Its toString names the target. */
    static <T> T of(Class<T> type, Object target, InvocationHandler handler) {
        Class<?>[] types = {type};
        return type.cast(Proxy.newProxyInstance(Proxies.class.getClassLoader(), types, (self, method, args) -> switch (method.getName()) {
            case "equals" -> self == args[0];
            case "hashCode" -> System.identityHashCode(self);
            case "toString" -> "decree wrapper on " + target;
            case "unwrap" -> ((Class<?>) args[0]).isInstance(self) ? self : handler.invoke(self, method, args);
            default -> handler.invoke(self, method, args);
        }));
    }

    static Object forward(Object receiver, Method method, Object[] args) throws SQLException {
        try {
            return method.invoke(receiver, args);
        } catch (InvocationTargetException e) {
            if (e.getCause() instanceof SQLException checked) {
                throw checked;
            } else if (e.getCause() instanceof Error error) {
                throw error;
            }
            throw (RuntimeException) e.getCause();
        } catch (IllegalAccessException e) {
            throw new IllegalStateException("the methods of JDBC are public", e);
        }
    }
}
