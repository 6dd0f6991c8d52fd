package io.github.decreetx.spring;

import io.github.decreetx.Simulation;
import org.springframework.test.context.TestContext;
import org.springframework.test.context.TestExecutionListener;

/** Gives each test an empty simulation, because Spring shares a context between tests. Spring's test framework loads this class. */
public final class SimulationReset implements TestExecutionListener {
    @Override
    public void beforeTestMethod(TestContext test) {
        if (test.hasApplicationContext()) {
            test.getApplicationContext().getBeanProvider(Simulation.class).forEach(Simulation::reset);
        }
    }
}
