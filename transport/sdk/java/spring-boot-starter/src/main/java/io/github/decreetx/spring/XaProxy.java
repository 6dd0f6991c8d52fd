package io.github.decreetx.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.Arrays;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Intercepts the calls to an object of a JDBC driver or a JMS provider. */
interface XaProxy {
    /** A final method would run on the proxy's own empty fields. A class in a signed or sealed jar may not be extensible either. */
    ClassValue<Boolean> EXTENSIBLE = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
            try {
                int kind = Modifier.FINAL | Modifier.STATIC | Modifier.PRIVATE;
                return !Modifier.isFinal(type.getModifiers()) && Stream.of(ReflectionUtils.getAllDeclaredMethods(type))
                        .noneMatch(method -> method.getDeclaringClass() != Object.class && (method.getModifiers() & kind) == Modifier.FINAL)
                        && type.isInstance(subclassFactory(type).getProxy(type.getClassLoader()));
            } catch (RuntimeException | LinkageError e) {
                return false;
            }
        }
    };

    Object handle(Call call) throws Throwable;

    record Call(Object target, Method method, Object[] args) {
        String name() {
            return method.getName();
        }

        Object proceed() throws Throwable {
            return AopUtils.invokeJoinpointUsingReflection(target, method, args);
        }
    }

    /** Like {@link #like}, but the proxy also extends the target's class if that is possible, because applications cast to it. */
    static <T> T subclass(Class<T> type, T target, XaProxy handler) {
        if (!EXTENSIBLE.get(target.getClass())) {
            return like(type, target, handler);
        }
        ProxyFactory proxy = subclassFactory(target.getClass());
        proxy.setTarget(target);
        proxy.addAdvice((MethodInterceptor) call -> handler.handle(new Call(target, call.getMethod(), call.getArguments())));
        return type.cast(proxy.getProxy(target.getClass().getClassLoader()));
    }

    private static ProxyFactory subclassFactory(Class<?> type) {
        ProxyFactory proxy = new ProxyFactory();
        proxy.setTargetClass(type);
        proxy.setProxyTargetClass(true);
        return proxy;
    }

    /** Like {@link #of}, but the proxy also has the target's public interfaces. */
    static <T> T like(Class<T> type, T target, XaProxy handler, Class<?>... others) {
        Class<?>[] own = ClassUtils.getAllInterfacesForClass(target.getClass(), XaProxy.class.getClassLoader());
        return of(type, target, handler, Stream.concat(Stream.of(own), Stream.of(others)).distinct()
                .filter(other -> other != type && Modifier.isPublic(other.getModifiers())).toArray(Class<?>[]::new));
    }

    /** Returns a proxy that implements the given interfaces and is equal only to itself. */
    static <T> T of(Class<T> type, Object target, XaProxy handler, Class<?>... others) {
        Class<?>[] types = Arrays.copyOf(others, others.length + 1);
        types[others.length] = type;
        return type.cast(Proxy.newProxyInstance(XaProxy.class.getClassLoader(), types, (proxy, method, args) -> switch (method.getName()) {
            case "equals" -> proxy == args[0];
            case "hashCode" -> System.identityHashCode(proxy);
            case "toString" -> target.toString();
            default -> handler.handle(new Call(target, method, args == null ? new Object[0] : args));
        }));
    }
}
