package io.github.decreetx.spring;

import java.lang.reflect.Method;
import java.util.Arrays;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Finds the methods that the starter knows only by name. Without this check, a framework that renames one would silently turn a feature off. */
final class FrameworkNames {
    private FrameworkNames() {}

    /** Returns an accessible method with this name, or throws. The purpose completes the words "which the starter needs to". */
    static Method require(Class<?> type, String name, String purpose) {
        Method method = Arrays.stream(ReflectionUtils.getAllDeclaredMethods(type)).filter(candidate -> candidate.getName().equals(name))
                .findFirst().orElse(null);
        Assert.state(method != null, () -> unsupported("the method " + type.getSimpleName() + "." + name, purpose));
        ReflectionUtils.makeAccessible(method);
        return method;
    }

    static String unsupported(String missing, String purpose) {
        return "decree's starter cannot find " + missing + ", which it needs to " + purpose
                + ". Upgrade the starter, or use a version of Spring Boot that it supports.";
    }
}
